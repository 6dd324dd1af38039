//! The images that nodes pull before a task is stopped whose replacement cannot be prepared beside it. Pure.
//!
//! A pass asks about the pulls that it waits for. The leader carries those out, and plans again with their progress. A
//! pass learns in the same way whether an image declares volumes, which only the nodes know.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::Node;
use skep_proto::time::ClusterTime;

/// The image of a service's task spec, on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Pull {
    /// The service.
    pub service: ServiceId,
    /// The number of the task spec.
    pub template: u64,
    /// The node.
    pub node: NodeId,
}

/// How far a pull has got.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PullProgress {
    /// It has run since this time. The text is the error of an attempt that is being repeated.
    Running(ClusterTime, Option<String>),
    /// The node has the image.
    Done,
    /// The node cannot get the image, or could not create the container, for this reason.
    Failed(String),
}

/// What one pass knows of pulls, and which ones it has asked about.
#[derive(Clone, Debug, Default)]
pub struct Pulls {
    known: BTreeMap<Pull, PullProgress>,
    asked: RefCell<BTreeSet<Pull>>,
    /// Whether the tasks of a service may have volumes of their image. `None` for a caller that cannot ask nodes.
    image_volumes: Option<BTreeMap<ServiceId, bool>>,
    inspected: RefCell<BTreeSet<ServiceId>>,
}

impl Pulls {
    /// Starts a pass with the progress of the pulls that the last one asked about.
    pub fn new(known: BTreeMap<Pull, PullProgress>) -> Self {
        Self {
            known,
            ..Self::default()
        }
    }

    /// Adds what the nodes have said about the volumes of images.
    pub(crate) fn with_image_volumes(self, known: BTreeMap<ServiceId, bool>) -> Self {
        Self {
            image_volumes: Some(known),
            ..self
        }
    }

    /// Returns the services about whose image the pass has asked.
    pub(crate) fn needed_inspections(&self) -> BTreeSet<ServiceId> {
        self.inspected.borrow().clone()
    }

    /// Whether the tasks of a service may have data in a volume of their image. Returns `None` until a node has said.
    pub(super) fn has_image_volumes(&self, service: ServiceId) -> Option<bool> {
        let Some(known) = &self.image_volumes else {
            return Some(false);
        };
        self.inspected.borrow_mut().insert(service);
        known.get(&service).copied()
    }

    /// Returns the pulls that the pass needs. Others are to be cancelled and forgotten.
    pub fn into_needed(self) -> BTreeSet<Pull> {
        self.asked.into_inner()
    }

    /// Returns `None` for a pull that has not started.
    pub(super) fn ask(
        &self,
        service: ServiceId,
        template: u64,
        node: &Node,
    ) -> Option<&PullProgress> {
        let pull = Pull {
            service,
            template,
            node: node.id,
        };
        self.asked.borrow_mut().insert(pull);
        self.known.get(&pull)
    }
}
