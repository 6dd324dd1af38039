//! User-facing events, derived from each applied change and kept in a bounded ring buffer. Pure.
//!
//! Every manager derives the same events from the same log, and snapshots include them, so a disconnected client can
//! resume on any manager. No decision depends on events: `plan` never reads them, and its drafts record none.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use skep_proto::cluster::Cluster;
use skep_proto::drill::Drill;
use skep_proto::event::{Action, Attributes, Event, EventKind};
use skep_proto::file::{File, FileId};
use skep_proto::ids::{DrillId, NetworkId, NodeId, ServiceId, TaskId, TokenId};
use skep_proto::image::Image;
use skep_proto::network::Network;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::Task;
use skep_proto::token::StoredToken;

use super::{Change, Entry, State};

mod drill;
mod file;
mod job;
mod node;
mod route;
mod service;
mod task;
mod token;
mod turn;

/// Maximum number of events kept: a few megabytes, and some hours of a busy cluster.
pub const EVENTS_KEPT: usize = 16_384;
/// Maximum total size of the events. Each carries its object's labels, which may be long.
pub const EVENTS_BYTES: usize = 32 << 20;
/// Memory overhead in bytes per event, and per string in it.
const OVERHEAD: usize = 48;
/// Events are kept no longer than this, by cluster time.
pub const EVENTS_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// The attribute that marks the event of a restore or of a forced new cluster.
const NEW_INCARNATION: &str = "incarnation.new";

/// A position in the event stream: the revision, and the position within that revision.
pub type EventPosition = (u64, u32);

/// The ring buffer of events.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Journal {
    /// Each event with its size, so that evicting it need not read its texts.
    kept: OrdMap<EventPosition, (Arc<Event>, usize)>,
    /// Total size of the events.
    bytes: usize,
    recording: Recording,
}

/// Whether events are recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Recording {
    /// For the committed state.
    #[default]
    On,
    /// For drafts.
    Off,
}

/// An object as it was before a change.
pub(super) enum OldObject {
    Cluster(Option<Arc<Cluster>>),
    Node(NodeId, Option<Arc<Node>>),
    Service(ServiceId, Option<Arc<Service>>),
    Task(TaskId, Option<Arc<Task>>),
    Network(NetworkId, Option<Arc<Network>>),
    Image(String, Option<Arc<Image>>),
    File(FileId, Option<Arc<File>>),
    Token(TokenId, Option<Arc<StoredToken>>),
    Drill(DrillId, Option<Arc<Drill>>),
}

/// The content of an event, before it has a position in the stream.
#[derive(Clone)]
struct PendingEvent {
    kind: EventKind,
    action: Action,
    id: String,
    attributes: Attributes,
    labels: Attributes,
}

impl PendingEvent {
    fn new(kind: EventKind, action: Action, id: impl ToString, name: impl Display) -> Self {
        let note = Self {
            kind,
            action,
            id: id.to_string(),
            attributes: Attributes::preallocated(),
            labels: Attributes::default(),
        };
        note.with("name", name)
    }

    fn labels(mut self, labels: &BTreeMap<String, String>) -> Self {
        self.labels = labels.iter().collect();
        self
    }

    /// Adds an attribute, even if `value` is empty.
    fn with(mut self, name: &str, value: impl Display) -> Self {
        self.attributes.insert(name, value);
        self
    }

    /// Adds an attribute, unless `value` is empty.
    fn attr(self, name: &str, value: impl ToString) -> Self {
        let value = value.to_string();
        if value.is_empty() {
            return self;
        }
        self.with(name, value)
    }

    /// Adds `NAME.old` and `NAME.new` if the values differ.
    fn turned<T: Display + PartialEq>(self, name: &str, old: T, new: T) -> Self {
        if old == new {
            return self;
        }
        self.with(&[name, ".old"].concat(), old)
            .with(&[name, ".new"].concat(), new)
    }

    /// Returns whether it has any attribute besides the name.
    fn has_changes(&self) -> bool {
        self.attributes.iter().len() > 1
    }
}

impl State {
    /// Returns a copy for planning, which records no events.
    pub fn draft(&self) -> Self {
        let mut draft = self.clone();
        draft.journal = Journal {
            recording: Recording::Off,
            ..Journal::default()
        };
        draft
    }

    /// Returns the events after `place`, in order.
    pub fn events_after(&self, place: EventPosition) -> impl Iterator<Item = &Arc<Event>> {
        let after = (std::ops::Bound::Excluded(place), std::ops::Bound::Unbounded);
        self.journal.kept.range(after).map(|(_, (event, _))| event)
    }

    /// Returns the most recent event.
    pub fn newest_event(&self) -> Option<&Arc<Event>> {
        self.journal.kept.get_max().map(|(_, (event, _))| event)
    }

    /// Whether `revision` lies between the last event that a restored state had and the restore. A reader that got
    /// there may have seen events that this cluster does not have.
    pub(crate) fn lost_in_restore(&self, revision: u64) -> bool {
        let kept = &self.journal.kept;
        let next = kept.get_next(&(revision, 0)).map(|(_, (event, _))| event);
        let restores = |event: &Arc<Event>| {
            event.kind == EventKind::Cluster && event.attributes.get(NEW_INCARNATION).is_some()
        };
        revision > self.events_gone()
            && next.is_some_and(|it| it.revision > revision && restores(it))
    }

    /// Returns the revision of the last evicted event, or 0 if none was evicted.
    pub fn events_gone(&self) -> u64 {
        self.meta.events_gone
    }

    /// Captures the object that `change` is about to modify. Returns `None` if the change has no events or recording is
    /// off.
    pub(super) fn witness(&self, change: &Change) -> Option<OldObject> {
        if self.journal.recording == Recording::Off {
            return None;
        }
        let task = |id: &TaskId| OldObject::Task(*id, self.task(*id).cloned());
        let node = |id: &NodeId| OldObject::Node(*id, self.nodes.get(id).cloned());
        let service = |id: &ServiceId| OldObject::Service(*id, self.services.get(id).cloned());
        let network = |id: &NetworkId| OldObject::Network(*id, self.networks.get(id).cloned());
        let image = |name: &String| OldObject::Image(name.clone(), self.images.get(name).cloned());
        let file = |id: &FileId| OldObject::File(*id, self.files.get(id).cloned());
        let token = |id: &TokenId| OldObject::Token(*id, self.tokens.get(id).cloned());
        Some(match change {
            Change::PutCluster(_) => OldObject::Cluster(self.cluster.clone()),
            Change::PutNode(it) => node(&it.id),
            Change::DeleteNode { node: id, .. } | Change::Turned { node: id, .. } => node(id),
            Change::PutService(it) | Change::Revised { service: it, .. } => service(&it.id),
            Change::PatchService(patch) => service(&patch.service.id),
            Change::DeleteService { service: id, .. } | Change::Progressed { service: id, .. } => {
                service(id)
            }
            Change::PutTask(it) => task(&it.id),
            Change::DeleteTask { task: id, .. } | Change::Observed { task: id, .. } => task(id),
            Change::PutNetwork(it) => network(&it.id),
            Change::DeleteNetwork { network: id, .. } => network(id),
            Change::PutFile { file: it, .. } => file(&it.id),
            Change::DeleteFile { file: id, .. } => file(id),
            Change::PutToken(it) => token(&it.token.id),
            Change::DeleteToken { token: id, .. } => token(id),
            Change::PutDrill(it) => OldObject::Drill(it.id, self.drills.get(&it.id).cloned()),
            Change::PutImage(it) => image(&it.name),
            Change::DeleteImage { name } => image(name),
            // Other changes produce no events.
            _ => return None,
        })
    }

    /// Records events for the difference between `before` and the current object.
    pub(super) fn record(&mut self, before: OldObject, entry: &Entry) {
        let notes = match before {
            OldObject::Cluster(old) => {
                let mut events = cluster(old.as_deref(), self.cluster.as_deref());
                events.extend(node::volume_moves(self, old.as_deref()));
                events
            }
            OldObject::Node(id, old) => {
                node::notes(self, old.as_deref(), self.nodes.get(&id).map(|it| &**it))
            }
            OldObject::Service(id, old) => {
                service::notes(old.as_deref(), self.services.get(&id).map(|it| &**it))
            }
            OldObject::Task(id, old) => {
                self.task_notes(old.as_deref(), self.task(id).map(|it| &**it))
            }
            OldObject::Network(id, old) => {
                network(old.as_deref(), self.networks.get(&id).map(|it| &**it))
            }
            OldObject::File(id, old) => {
                file::notes(old.as_deref(), self.files.get(&id).map(|it| &**it))
            }
            OldObject::Token(id, old) => {
                token::notes(old.as_deref(), self.tokens.get(&id).map(|it| &**it))
            }
            OldObject::Drill(id, old) => {
                drill::notes(old.as_deref(), self.drills.get(&id).map(|it| &**it))
            }
            OldObject::Image(name, old) => {
                image(old.as_deref(), self.images.get(&name).map(|it| &**it))
            }
        };
        for note in notes {
            self.keep(note, entry);
        }
    }

    /// Records the events that the last change has caused for volumes.
    pub(super) fn record_volume_events(&mut self, entry: &Entry) {
        let events = std::mem::take(&mut self.volumes.events);
        if self.journal.recording == Recording::Off {
            return;
        }
        for event in events {
            let note =
                PendingEvent::new(EventKind::Volume, Action::Update, &event.name, &event.name);
            let attributes = event.attributes.into_iter();
            self.keep(
                attributes.fold(note, |it, (name, value)| it.attr(name, value)),
                entry,
            );
        }
    }

    fn keep(&mut self, note: PendingEvent, entry: &Entry) {
        let revision = self.meta.index;
        let last = self.journal.kept.get_max().map(|(place, _)| *place);
        let position = match last {
            Some((same, position)) if same == revision => position.saturating_add(1),
            _ => 0,
        };
        let event = Event {
            revision,
            position,
            time: self.meta.time,
            at: entry.wall,
            by: entry.by.clone(),
            kind: note.kind,
            action: note.action,
            id: note.id,
            attributes: note.attributes,
            labels: note.labels,
        };
        self.load_event(Arc::new(event));
        while let Some((place, (oldest, bytes))) = self.journal.kept.get_min() {
            let young = self.meta.time.since(oldest.time) <= EVENTS_AGE;
            let journal = &self.journal;
            if young && journal.kept.len() <= EVENTS_KEPT && journal.bytes <= EVENTS_BYTES {
                return;
            }
            let (place, bytes) = (*place, *bytes);
            self.meta.events_gone = place.0;
            self.journal.bytes = self.journal.bytes.saturating_sub(bytes);
            self.journal.kept.remove(&place);
        }
    }

    pub(super) fn load_event(&mut self, event: Arc<Event>) {
        let (journal, bytes) = (&mut self.journal, bytes_of(&event));
        journal.bytes = journal.bytes.saturating_add(bytes);
        journal
            .kept
            .insert((event.revision, event.position), (event, bytes));
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.journal.kept.values().map(|(event, _)| event)
    }
}

/// Returns the approximate memory size of an event.
fn bytes_of(event: &Event) -> usize {
    let texts = event.attributes.iter().chain(event.labels.iter());
    let texts = texts.flat_map(|(name, value)| [name, value]);
    let lengths = texts.chain([&*event.id, &*event.by]).map(str::len);
    lengths.fold(OVERHEAD, |sum, length| {
        sum.saturating_add(length).saturating_add(OVERHEAD)
    })
}

fn cluster(old: Option<&Cluster>, new: Option<&Cluster>) -> Vec<PendingEvent> {
    let Some(new) = new else { return Vec::new() };
    let id = new.id.to_string();
    let note = |action| PendingEvent::new(EventKind::Cluster, action, &id, "default");
    let Some(old) = old else {
        return vec![note(Action::Create)];
    };
    // Report only that a secret changed, never its value.
    let changed = [
        ("settings", old.spec != new.spec),
        ("worker join token", old.tokens.worker != new.tokens.worker),
        (
            "manager join token",
            old.tokens.manager != new.tokens.manager,
        ),
        (
            "root certificate",
            old.authority.certificate != new.authority.certificate,
        ),
        ("next root certificate", old.issuer() != new.issuer()),
        ("unlock key", old.unlock != new.unlock),
    ];
    let changed: Vec<&str> = changed
        .iter()
        .filter(|(_, is)| *is)
        .map(|(what, _)| *what)
        .collect();
    let update = note(Action::Update)
        .attr("changed", changed.join(", "))
        .turned("incarnation", old.incarnation, new.incarnation)
        .turned("featurelevel", old.feature_level, new.feature_level)
        .turned("autolock", old.unlock.is_some(), new.unlock.is_some());
    if update.has_changes() {
        vec![update]
    } else {
        Vec::new()
    }
}

fn network(old: Option<&Network>, new: Option<&Network>) -> Vec<PendingEvent> {
    let note = |action, it: &Network| {
        PendingEvent::new(EventKind::Network, action, it.id, &it.spec.name)
            .labels(&it.spec.labels)
            .attr("driver", "overlay")
            .attr("subnet", it.subnet)
    };
    match (old, new) {
        (None, Some(new)) => vec![note(Action::Create, new)],
        (Some(old), None) => vec![note(Action::Remove, old)],
        (Some(old), Some(new)) if old.spec != new.spec => vec![note(Action::Update, new)],
        _ => Vec::new(),
    }
}

fn image(old: Option<&Image>, new: Option<&Image>) -> Vec<PendingEvent> {
    let note = |action, it: &Image| {
        PendingEvent::new(EventKind::Image, action, &it.name, &it.name).attr("digest", it.digest)
    };
    match (old, new) {
        (None, Some(new)) => vec![note(Action::Tag, new)],
        (Some(old), None) => vec![note(Action::Untag, old)],
        (Some(old), Some(new)) if old.digest != new.digest => {
            vec![note(Action::Tag, new).turned("digest", old.digest, new.digest)]
        }
        _ => Vec::new(),
    }
}
