//! Chooses among the backups that the repository lists: which to restore, and which have expired. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::backup::Retention;
use skep_proto::service::Service;
use skep_proto::time::WallTime;

use super::Refusal;
use crate::state::backups::CLUSTER;
use crate::state::{State, uses};

/// What a service had on one node at one instant.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) id: String,
    /// The ID of the cluster that made it.
    pub(crate) cluster: String,
    pub(crate) service: String,
    /// The host name.
    pub(crate) node: String,
    /// Slot numbers, or the host name for a global service.
    pub(crate) slots: Vec<String>,
    pub(crate) time: WallTime,
    /// The names of volumes and the paths of bind mounts, each with its size in bytes.
    pub(crate) sources: BTreeMap<String, u64>,
    /// By source: when its data was first backed up, in milliseconds since 1970. Where the data cannot carry that time,
    /// a number above all times that identifies its directory.
    pub(crate) origins: BTreeMap<String, u64>,
    /// It holds the output of a dump command.
    pub(crate) is_dump: bool,
    /// Of a dump: the sources that it does not cover, and whose files it holds.
    pub(crate) files: Vec<String>,
    /// The log index of a cluster's state. For a service: the first index at which the state fits it. 0 if unknown.
    pub(crate) revision: u64,
    /// The digests of the images that a cluster's state needs.
    pub(crate) images: Vec<String>,
}

/// What the repository has.
#[derive(Default)]
pub(crate) struct Listing {
    /// Oldest first.
    pub(crate) backups: Vec<Snapshot>,
    /// The snapshots that each hold one image.
    pub(crate) images: Vec<Snapshot>,
    /// The IDs of the snapshots that restic cannot read.
    pub(crate) unreadable: Vec<String>,
}

/// The data of one source of a slot, from its creation through all moves and restores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lineage<'a> {
    service: &'a str,
    slot: &'a str,
    source: &'a str,
    /// `None` if the node could not tell.
    origin: Option<u64>,
}

impl Snapshot {
    pub(super) fn is_own(&self, state: &State) -> bool {
        state
            .cluster()
            .is_some_and(|cluster| cluster.id.to_string() == self.cluster)
    }

    /// Whether restic could not read all its files.
    pub(crate) fn is_incomplete(&self, state: &State) -> bool {
        let record = state.backup_records().get(&self.service);
        record.is_some_and(|record| record.incomplete.iter().any(|id| self.id.starts_with(id)))
    }

    /// Whether the last run of its service has made it. It is then the newest, whatever the clocks said.
    fn is_of_last_run(&self, state: &State) -> bool {
        of_last_run(state, &self.service).any(|id| self.id.starts_with(id))
    }

    /// The cluster's own state counts as one slot.
    fn series(&self) -> impl Iterator<Item = &str> {
        let none = self.slots.is_empty().then_some("");
        self.slots.iter().map(String::as_str).chain(none)
    }

    fn lineages(&self) -> impl Iterator<Item = Lineage<'_>> {
        self.series().flat_map(move |slot| {
            self.sources.keys().map(move |source| Lineage {
                service: &self.service,
                slot,
                source,
                origin: self.origins.get(source).copied(),
            })
        })
    }
}

/// Returns the IDs, or their starts, that the last run of a service has saved.
fn of_last_run<'a>(state: &'a State, service: &str) -> impl Iterator<Item = &'a String> + use<'a> {
    let record = state.backup_records().get(service);
    let parts = record
        .into_iter()
        .flat_map(|record| &record.last)
        .flat_map(|run| &run.parts);
    parts.filter_map(|part| Some(&part.result.as_ref()?.as_ref().ok()?.id))
}

/// Returns the newest backup of each lineage.
fn last_of_lineages<'a>(
    snapshots: impl Iterator<Item = &'a Snapshot>,
) -> BTreeMap<Lineage<'a>, &'a Snapshot> {
    let mut snapshots = Vec::from_iter(snapshots);
    snapshots.sort_by_key(|snapshot| snapshot.time);

    let mut last = BTreeMap::new();
    for snapshot in snapshots {
        last.extend(snapshot.lineages().map(|lineage| (lineage, snapshot)));
    }
    last
}

/// Returns the only backup whose ID starts with `prefix`.
pub(crate) fn find<'a>(snapshots: &'a [Snapshot], prefix: &str) -> Result<&'a Snapshot, String> {
    let mut found = snapshots
        .iter()
        .filter(|snapshot| snapshot.id.starts_with(prefix));
    match (found.next(), found.next()) {
        (Some(only), None) if !prefix.is_empty() => Ok(only),
        (Some(_), _) => Err(format!(
            "more than one backup's ID begins with {prefix:?}; use a longer prefix"
        )),
        (None, _) => Err(format!(
            "there is no backup {prefix:?}; list them with: skep backup ls"
        )),
    }
}

/// Returns the newest backup of each slot of a service. Those of other clusters count only if this one has none.
pub(crate) fn newest<'a>(
    state: &State,
    snapshots: &'a [Snapshot],
    service: &str,
) -> BTreeMap<&'a str, &'a Snapshot> {
    let of_service = snapshots
        .iter()
        .filter(|snapshot| snapshot.service == service && !snapshot.is_incomplete(state));
    let mut candidates = Vec::from_iter(of_service);
    if candidates.iter().any(|snapshot| snapshot.is_own(state)) {
        candidates.retain(|snapshot| snapshot.is_own(state));
    }
    // A recovered state's last run is not the last, so only the times count here.
    candidates.sort_by_key(|snapshot| snapshot.time);

    let mut newest = BTreeMap::new();
    for snapshot in candidates {
        newest.extend(snapshot.series().map(|slot| (slot, snapshot)));
    }
    newest
}

/// What a user wants restored.
pub(crate) struct Wanted<'a> {
    pub(crate) service: &'a Service,
    /// The name of another service, whose backup it gets.
    pub(crate) from: Option<&'a str>,
    /// A slot number, or the host name for a global service.
    pub(crate) slot: Option<&'a str>,
    /// The start of an ID; empty for the newest backup.
    pub(crate) backup: &'a str,
    /// One slot will do, as for a drill.
    pub(crate) any_slot: bool,
}

/// Returns the backup to restore, and the slots to restore from it.
pub(crate) fn select<'a>(
    state: &State,
    snapshots: &'a [Snapshot],
    wanted: &Wanted<'_>,
) -> Result<(&'a Snapshot, Vec<&'a str>), Refusal> {
    let name = wanted.from.unwrap_or(&wanted.service.spec.name);
    let mut slots = if wanted.backup.is_empty() {
        newest(state, snapshots, name)
    } else {
        let snapshot = find(snapshots, wanted.backup)?;
        if snapshot.service != *name || snapshot.is_incomplete(state) {
            return Err(Refusal(format!(
                "{} is not a backup of {name}; list those with: skep backup ls {name}",
                wanted.backup
            )));
        }
        snapshot.series().map(|slot| (slot, snapshot)).collect()
    };

    let replicas = wanted
        .service
        .spec
        .mode
        .replicas()
        .filter(|count| *count > 0);
    let is_surplus = |slot: &str| {
        slot.parse::<u32>()
            .ok()
            .zip(replicas)
            .is_some_and(|(number, count)| number > count)
    };
    slots.retain(|slot, _| {
        wanted
            .slot
            .map_or_else(|| !is_surplus(slot), |named| named == *slot)
    });
    let Some(snapshot) = slots.values().copied().max_by_key(|snapshot| snapshot.time) else {
        return Err(Refusal(format!(
            "the repository has no such backup; list its backups with: skep backup ls {name}"
        )));
    };

    if !wanted.any_slot && slots.values().any(|other| other.id != snapshot.id) {
        let name = &wanted.service.spec.name;
        let names = Vec::from_iter(slots.keys().take(5).map(|slot| format!("{name}.{slot}")));
        return Err(Refusal(format!(
            "its slots have separate backups; restore one at a time, such as {}",
            names.join(" or ")
        )));
    }
    if wanted.backup.is_empty() && !wanted.any_slot {
        check_no_loss(state, snapshots, snapshot)?;
    }
    slots.retain(|_, other| other.id == snapshot.id);
    let count = if wanted.any_slot { 1 } else { usize::MAX };
    Ok((snapshot, slots.into_keys().take(count).collect()))
}

/// Returns a warning for each backup of a service that may be newer than those of [`newest`]. Fails if the newest is damaged.
pub(crate) fn passed_over(
    state: &State,
    listing: &Listing,
    service: &str,
) -> Result<Vec<String>, Refusal> {
    let mut warnings = Vec::new();
    for id in of_last_run(state, service) {
        if listing.unreadable.iter().any(|other| other.starts_with(id)) {
            return Err(Refusal(format!(
                "its newest backup, {id:.8}, cannot be read; choose an older one with --backup"
            )));
        }
        if find(&listing.backups, id).is_err() {
            warnings.push(format!(
                "the last backup of {service}, {id:.8}, is not in the repository"
            ));
        }
    }
    for id in &listing.unreadable {
        warnings.push(format!(
            "snapshot {id:.8} cannot be read, and may be a newer backup"
        ));
    }

    let chosen = newest(state, &listing.backups, service);
    let is_newer = |other: &&Snapshot| {
        other.service == service
            && other
                .series()
                .any(|slot| chosen.get(slot).is_some_and(|own| own.time < other.time))
    };
    if let Some(other) = listing.backups.iter().rfind(is_newer) {
        let reason = if other.is_incomplete(state) {
            "it lacks files"
        } else {
            "another cluster made it; to restore it, use --backup"
        };
        warnings.push(format!("backup {:.8} is newer, but {reason}", other.id));
    }
    Ok(warnings)
}

/// Returns a warning if the secrets or configs of a service are not those that its backup was made with.
pub(crate) fn changed_files(state: &State, snapshot: &Snapshot) -> Option<String> {
    let service = state
        .service_named(&snapshot.service)
        .filter(|_| snapshot.revision > 0 && snapshot.is_own(state))?;
    let files = uses(&service.spec.task).filter_map(|(id, _)| state.file(id));
    let changed = files.filter(|file| file.version > snapshot.revision);
    let names =
        Vec::from_iter(changed.map(|file| format!("{} {}", file.id.kind(), file.spec.name)));
    (!names.is_empty()).then(|| {
        format!(
            "{} changed after this backup, whose data may need the former content",
            names.join(", ")
        )
    })
}

/// Fails if the newest backup has a volume that started again empty: the backups of other data under that name had ended
/// before its first. Clusters that share a repository make theirs side by side, so they do not count.
fn check_no_loss(state: &State, snapshots: &[Snapshot], newest: &Snapshot) -> Result<(), String> {
    let good = snapshots
        .iter()
        .filter(|snapshot| snapshot.service == newest.service && !snapshot.is_incomplete(state));
    // An origin that is no time says nothing about the first backup, so the oldest that is left stands for it.
    let began = |source: &str, origin: u64| {
        let same = good
            .clone()
            .filter(|snapshot| snapshot.origins.get(source) == Some(&origin));
        same.map(|snapshot| snapshot.time.unix_millis())
            .fold(origin, u64::min)
    };
    let ended = last_of_lineages(good.clone())
        .into_iter()
        .filter(|(lineage, last)| {
            let origins = lineage.origin.zip(newest.origins.get(lineage.source));
            newest.series().any(|slot| slot == lineage.slot)
                && origins.is_some_and(|(old, new)| {
                    old != *new && last.time.unix_millis() < began(lineage.source, *new)
                })
        });
    let Some((lineage, lost)) = ended.max_by_key(|(_, last)| last.time) else {
        return Ok(());
    };

    let [newest_id, lost_id] =
        [newest, lost].map(|snapshot| snapshot.id.get(..8).unwrap_or(&snapshot.id));
    Err(format!(
        "{} was created anew before the newest backup, {newest_id} from {}; the last backup of its earlier data is {lost_id} \
         from {}; compare them with: skep backup ls {}, and choose one with --backup",
        lineage.source, newest.node, lost.node, newest.service
    ))
}

/// Returns the IDs of the backups that no rule keeps. Those of other clusters and of removed services never expire.
pub(crate) fn expired(state: &State, snapshots: &[Snapshot]) -> Vec<String> {
    let own = snapshots.iter().filter(|snapshot| snapshot.is_own(state));
    let (incomplete, good): (Vec<_>, Vec<_>) =
        own.partition(|snapshot| snapshot.is_incomplete(state));

    // Each slot has its own rules, so one whose backups fail keeps its last good one.
    let mut times: BTreeMap<(&str, &str), BTreeSet<WallTime>> = BTreeMap::new();
    for snapshot in &good {
        for slot in snapshot.series() {
            times
                .entry((&snapshot.service, slot))
                .or_default()
                .insert(snapshot.time);
        }
    }
    for ((service, _), times) in &mut times {
        if let Some(retention) = retention(state, service) {
            *times = retention.kept(times);
        }
    }

    // A service may have started again on empty volumes, whose backups must not displace those of the data that is lost.
    let last = last_of_lineages(good.iter().copied());
    let last = BTreeSet::from_iter(last.values().map(|snapshot| &snapshot.id));
    let down = state.nodes().filter(|node| state.is_down(node.id));
    let down = BTreeSet::from_iter(down.map(|node| &node.description.hostname));

    let is_kept = |snapshot: &Snapshot| {
        let keeps = |slot| {
            times
                .get(&(&*snapshot.service, slot))
                .is_some_and(|kept| kept.contains(&snapshot.time))
        };
        snapshot.series().any(keeps)
            || snapshot.is_of_last_run(state)
            || last.contains(&snapshot.id)
            || down.contains(&snapshot.node)
            || is_proven(state, snapshot)
    };

    // Each backup that stays keeps the first state that has its service and its secrets.
    let states = good.iter().filter(|snapshot| snapshot.service == CLUSTER);
    let states = BTreeMap::from_iter(states.map(|snapshot| (snapshot.revision, &snapshot.id)));
    let kept = good.iter().filter(|snapshot| {
        snapshot.service != CLUSTER && snapshot.revision > 0 && is_kept(snapshot)
    });
    let needed = BTreeSet::from_iter(
        kept.filter_map(|snapshot| Some(*states.range(snapshot.revision..).next()?.1)),
    );

    let expired = good
        .iter()
        .filter(|snapshot| !is_kept(snapshot) && !needed.contains(&snapshot.id));
    expired
        .chain(&incomplete)
        .map(|snapshot| snapshot.id.clone())
        .collect()
}

/// Whether a backup is the last that has passed a drill, while a later drill has failed.
fn is_proven(state: &State, snapshot: &Snapshot) -> bool {
    let drills = state
        .backup_records()
        .get(&snapshot.service)
        .map(|record| &record.drills);
    let passed = drills
        .filter(|drills| drills.failed.is_some())
        .and_then(|drills| drills.passed.as_ref());
    passed.is_some_and(|passed| passed.backup == snapshot.id)
}

/// Returns the IDs of this cluster's images that no state in the repository needs.
pub(crate) fn unused_images(state: &State, listing: &Listing) -> Vec<String> {
    let needed = BTreeSet::from_iter(listing.backups.iter().flat_map(|snapshot| &snapshot.images));
    let unused = listing.images.iter().filter(|snapshot| {
        snapshot.is_own(state) && !snapshot.images.iter().any(|image| needed.contains(image))
    });
    unused.map(|snapshot| snapshot.id.clone()).collect()
}

fn retention(state: &State, service: &str) -> Option<Retention> {
    if service == CLUSTER {
        return state.backup_settings()?.cluster_keep.parse().ok();
    }
    let options = state.service_named(service)?.spec.options();
    options.backup.retention.clone()
}
