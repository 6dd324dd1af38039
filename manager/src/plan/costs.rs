//! What stopping a node costs. Reboots, upgrades, drains, removals, drills and shutdowns all ask [`of`]. Pure.
//!
//! A cost holds a command back only if data, a job or something that waiting would save is at stake.

mod cluster;
mod services;
mod standby;
mod tasks;

use std::collections::BTreeSet;

use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::node::Node;
use skep_proto::service::TaskMove;
use skep_proto::task::Task;

use super::Liveness;
use super::stop::Conditions;
use crate::plan::Voters;
use crate::state::{State, Stop};
pub(crate) use cluster::lost_quorum;
pub(crate) use services::{below_minimum, serving_slots};

/// Names that one cost lists.
const MAX_NAMED: usize = 3;

/// What the leader knows besides the state.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub(crate) conditions: Conditions<'a>,
    pub(crate) liveness: &'a Liveness,
    pub(crate) voters: &'a Voters,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cost {
    pub(crate) kind: Kind,
    pub(crate) effect: Effect,
    pub(crate) text: String,
    /// How to avoid or accept it; may be empty.
    pub(crate) advice: &'static str,
    /// The named volume whose move would avoid it.
    pub(crate) volume: Option<String>,
}

impl Cost {
    pub(crate) fn new(kind: Kind, effect: Effect, text: String) -> Self {
        Self {
            kind,
            effect,
            text,
            advice: "",
            volume: None,
        }
    }

    pub(crate) fn with_advice(&self) -> String {
        if self.advice.is_empty() {
            self.text.clone()
        } else {
            format!("{}; {}", self.text, self.advice)
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Another turn or a drill is under way.
    Turn,
    Quorum,
    /// Fenced tasks lose their leases.
    Fencing,
    /// A service goes down, or below its minimum.
    Service,
    /// A job is interrupted.
    Job,
    /// A task is never started again.
    Task,
    /// A named volume stays behind.
    Volume,
    /// A bind mount, an anonymous volume or the copy of a reader does.
    Data,
    /// A service switches to its standby copy.
    Standby,
    /// Standalone containers stop, or stay.
    Container,
    Image,
    /// A backup, a restore or a volume move is interrupted.
    Transfer,
    /// DNS records or a floating address still lead to the node.
    Visitors,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Turn => "turn",
            Self::Quorum => "quorum",
            Self::Fencing => "fencing",
            Self::Service => "service",
            Self::Job => "job",
            Self::Task => "task",
            Self::Volume => "volume",
            Self::Data => "data",
            Self::Standby => "standby",
            Self::Container => "container",
            Self::Image => "image",
            Self::Transfer => "transfer",
            Self::Visitors => "visitors",
        }
    }
}

/// What a command does about a cost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Warn,
    /// This move avoids it.
    Move(TaskMove),
    /// A move that avoids it is under way.
    Moving,
    /// It may end by itself. The command waits, unless it is forced.
    Wait,
    /// It needs the user. The command fails, unless it is forced.
    Refuse,
    /// The command fails even if it is forced.
    Forbid,
}

/// Returns what it costs to stop `node` now.
pub(crate) fn of(state: &State, facts: Facts<'_>, node: NodeId, stop: Stop) -> Vec<Cost> {
    with_images(state, facts, node, stop, &BTreeSet::new())
}

/// Like [`of`], for a caller that has asked the nodes which services have an image that declares a volume.
pub(crate) fn with_images(
    state: &State,
    facts: Facts<'_>,
    node: NodeId,
    stop: Stop,
    with_image_volumes: &BTreeSet<ServiceId>,
) -> Vec<Cost> {
    let Some(node) = state.node(node) else {
        return Vec::new();
    };
    let mut review = Review {
        state,
        facts,
        node,
        host: &node.description.hostname,
        stop,
        with_image_volumes,
        costs: Vec::new(),
    };

    if stop == Stop::Drain {
        review.rebooting_target();
    } else {
        review.other_turns();
        review.quorum();
    }
    if stop != Stop::DaemonRestart {
        review.tasks();
        review.services();
        review.silent_peers();
        review.idle_volumes();
        review.images();
        review.visitors();
    }
    if matches!(stop, Stop::Drain | Stop::Reboot | Stop::Removal) {
        review.switches();
    }
    review.transfers();
    review.costs
}

/// Returns the cost to the standalone containers that run on a node. Only the node knows their `names`.
pub(crate) fn of_standalone(names: &[String], stop: Stop) -> Option<Cost> {
    let (effect, outcome) = match stop {
        Stop::DaemonRestart => return None,
        Stop::Reboot | Stop::Outage => (
            Effect::Warn,
            "stop with the node, and return only with a restart policy",
        ),
        Stop::Drain => (Effect::Warn, "keep running there"),
        Stop::Removal => (
            Effect::Forbid,
            "must be stopped first, with skep stop on the node",
        ),
    };
    let text = format!("standalone containers {outcome}: {}", listed(names));
    (!names.is_empty()).then(|| Cost::new(Kind::Container, effect, text))
}

/// Returns the cost if the node does not list its standalone containers. An uninstall then asks the node through SSH.
pub(crate) fn of_unknown_standalone(stop: Stop) -> Option<Cost> {
    let text = "the node does not respond, and may run standalone containers";
    (stop == Stop::Removal).then(|| Cost::new(Kind::Container, Effect::Warn, text.to_owned()))
}

/// Replaces the costs that the moves of these volumes avoid.
pub(crate) fn move_volumes(costs: &mut Vec<Cost>, moved: &BTreeSet<String>) {
    costs.retain(|cost| {
        cost.volume
            .as_ref()
            .is_none_or(|name| !moved.contains(name))
    });
    costs.extend(moved.iter().map(|name| {
        Cost::new(
            Kind::Volume,
            Effect::Moving,
            format!("moving volume {name} and its tasks to another node"),
        )
    }));
}

/// Gathers the costs of one stop.
struct Review<'a> {
    state: &'a State,
    facts: Facts<'a>,
    node: &'a Node,
    host: &'a str,
    stop: Stop,
    with_image_volumes: &'a BTreeSet<ServiceId>,
    costs: Vec<Cost>,
}

impl Review<'_> {
    fn add(&mut self, kind: Kind, effect: Effect, text: String) {
        self.costs.push(Cost::new(kind, effect, text));
    }

    fn refuse(&mut self, kind: Kind, text: String, advice: &'static str) {
        self.costs.push(Cost {
            advice,
            ..Cost::new(kind, Effect::Refuse, text)
        });
    }

    /// Whether the tasks leave the node for good.
    fn drains(&self) -> bool {
        matches!(self.stop, Stop::Drain | Stop::Removal)
    }

    /// Whether `other` is another node, and not about to stop.
    fn stays(&self, other: NodeId) -> bool {
        other != self.node.id
            && !self.facts.conditions.shutting_down.contains(&other)
            && self.state.rebooting_node() != Some(other)
    }

    fn task_name(&self, task: &Task) -> String {
        let service = self.state.service(task.service);
        format!(
            "{}.{}",
            service.map_or("?", |service| &service.spec.name),
            task.slot
        )
    }
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
