//! Worlds with local volumes in which the user makes backups and restores them while everything fails, and invariant 33.
//!
//! A backup is the set of writes in a copy. From the switch of a restore on, invariant 20 expects those writes of its slots.

mod temporary;

use std::collections::{BTreeMap, BTreeSet};

use skep_manager::state::{Change, Entry, State, VolumeOperation, VolumeUser};
use skep_manager::testing::backups::{self, Capture, NodeRestore};
use skep_manager::testing::{BackupCall, BackupOutput, ErrorKind, Output};
use skep_proto::ids::{NodeId, RequestId, TaskId};
use skep_proto::task::{Slot, TaskState};

use super::calls::{Response, failure};
use super::leader::{Kind, Leader};
use super::volumes::Disks;
use super::{MACHINES, TICK, World};
use crate::check::{Check, InvariantViolation};
pub(super) use temporary::give;

/// Ticks after the world has healed in which all backups and restores must end.
const LAST_STEPS: u64 = 900;

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupBug {
    /// A node reports the copies of a restore as installed, and keeps the former ones.
    InstallsNothing,
    /// A check passes on a damaged repository.
    OverlooksDamage,
    /// A node reports a dump as loaded although its load command has failed.
    IgnoresFailedLoad,
    /// A node reports the changes of a user's command as saved although they are lost.
    LosesScript,
}

/// What happened in such a world, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BackupSummary {
    /// Backups with at least one write.
    pub saved: u64,
    /// Restores whose copies were put in place.
    pub installed: u64,
    /// Checks that have read the repository.
    pub checked: u64,
    /// Dumps that were loaded, and then put in place.
    pub loaded: u64,
    /// Copies that a user's command has changed, and that were then put in place.
    pub scripted: u64,
    /// Backups that have passed a scheduled drill.
    pub proven: usize,
}

type Writes = BTreeSet<TaskId>;

#[derive(Default)]
pub(super) struct Oracle {
    bug: Option<BackupBug>,
    /// The backups, whose IDs are their positions, with the writes in each volume.
    repository: Vec<(Capture, BTreeMap<String, Writes>)>,
    /// The restores that their node has downloaded, and those that it has installed.
    fetched: BTreeSet<RequestId>,
    installed: BTreeSet<RequestId>,
    /// The restores whose dump has been loaded.
    loaded: BTreeSet<RequestId>,
    /// The restores whose copies have the changes of their command.
    scripted: BTreeSet<RequestId>,
    /// The task that has got the dump of each restore.
    loaders: BTreeMap<RequestId, TaskId>,
    /// The backups on whose data the task of a drill has run, and those that the managers have called proven.
    drilled: BTreeSet<String>,
    proven: BTreeSet<String>,
    /// Each check of the repository finds damage.
    is_damaged: bool,
    summary: BackupSummary,
}

/// Simulates one such world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_backups(
    seed: u64,
    bug: Option<BackupBug>,
) -> Result<BackupSummary, Vec<InvariantViolation>> {
    let mut world = World::with_backups(seed, bug);
    world.run_with_faults()?;
    world.settle_after_backups()?;

    let is_found = world
        .backups
        .as_ref()
        .is_some_and(|oracle| oracle.is_damaged && oracle.summary.checked > 0);
    if is_found && !backups::has_failed_check(&world.newest) {
        world.note(
            33,
            Err("a damaged repository counts as whole after its check".to_owned()),
        );
    }
    world.verdict()?;
    Ok(world.backups.unwrap_or_default().summary)
}

impl Oracle {
    fn writes(&self, restore: &NodeRestore, volume: &str) -> Writes {
        let backup = restore
            .backup
            .parse()
            .ok()
            .and_then(|at: usize| self.repository.get(at));
        let writes = backup.and_then(|(_, volumes)| volumes.get(volume));
        writes.cloned().unwrap_or_default()
    }

    /// Follows a committed entry. Returns whether it switches a service to a backup.
    pub(super) fn observe(&self, state: &State, entry: &Entry, disks: &mut Disks) -> bool {
        let mut has_switched = false;
        for operation in &entry.changes {
            let Change::Volume(VolumeOperation::Restore {
                name,
                users,
                number,
                ..
            }) = operation
            else {
                continue;
            };
            let found = backups::restores(state)
                .find(|(_, restore)| restore.is_switching && restore.number == *number);
            let Some((_, restore)) = found else {
                continue;
            };

            has_switched = true;
            for user in users {
                disks
                    .expected
                    .insert((name.clone(), user.clone()), self.writes(&restore, name));
            }
        }
        has_switched
    }

    fn save(&mut self, capture: Capture, disks: &Disks) -> BackupOutput {
        let copy = |name: &String| {
            Some((
                name.clone(),
                disks.copies.get(&(capture.node?, name.clone()))?.clone(),
            ))
        };
        let volumes = BTreeMap::from_iter(capture.volumes.iter().filter_map(copy));
        self.summary.saved += u64::from(volumes.values().any(|writes| !writes.is_empty()));

        let id = self.repository.len().to_string();
        self.repository.push((capture, volumes));
        backups::saved(id)
    }

    fn install(
        &mut self,
        id: RequestId,
        restore: &NodeRestore,
        disks: &mut Disks,
        running: &[TaskId],
    ) -> Response {
        let done = Some(Ok(Output::Backup(BackupOutput::Installed(Vec::new()))));
        if self.installed.contains(&id) || self.bug == Some(BackupBug::InstallsNothing) {
            return done;
        }
        if !self.fetched.contains(&id) {
            return failure(ErrorKind::Refused, "the restored copy is gone");
        }
        let uses_one = |task| {
            disks
                .started
                .get(task)
                .is_some_and(|(name, _)| restore.volumes.contains(name))
        };
        if running.iter().any(uses_one) {
            return failure(ErrorKind::NotYet, "the volume is in use");
        }

        for name in &restore.volumes {
            let key = (restore.node, name.clone());
            disks.uses.remove(&key);
            if let Some(former) = disks.copies.insert(key, self.writes(restore, name)) {
                let former_name = format!("{name}.before-{}", restore.number);
                disks.copies.insert((restore.node, former_name), former);
            }
        }
        self.installed.insert(id);
        self.summary.installed += 1;
        self.summary.loaded += u64::from(restore.is_dump);
        self.summary.scripted += u64::from(restore.has_script);
        done
    }
}

/// 33: a backup is taken from the copy that has the writes of its slots. Once a slot has moved on, its capture is of a
/// past instant, which is as good.
fn captures_current_copies(state: &State, capture: &Capture, disks: &Disks) -> Check {
    let slots = capture.slots.iter().filter_map(|slot| slot.parse().ok());
    for user in slots.map(|slot| VolumeUser::new(&capture.service, Slot::Replica(slot))) {
        for name in capture
            .volumes
            .iter()
            .filter(|name| !disks.excused.contains(*name))
        {
            let node = backups::current_node(state, name, &user);
            let Some(node) = node.filter(|node| Some(*node) == capture.node) else {
                continue;
            };
            let copy = disks
                .copies
                .get(&(node, name.clone()))
                .cloned()
                .unwrap_or_default();
            let expected = disks.expected.get(&(name.clone(), user.clone()));
            // The managers learn that a slot has moved on when its new task reports its start.
            let has_moved_on = |write: &TaskId| {
                let task = state
                    .task(*write)
                    .filter(|_| disks.failed_over.contains(write));
                task.is_some_and(|task| task.status.state < TaskState::Starting)
            };
            if expected.is_some_and(|expected| !expected.difference(&copy).all(has_moved_on)) {
                return Err(format!(
                    "a backup of {user} on {node} lacks writes to {name}"
                ));
            }
        }
    }
    Ok(())
}

impl World {
    pub(super) fn with_backups(seed: u64, bug: Option<BackupBug>) -> Self {
        let mut world = Self::with_volumes(seed);
        world.user.backups = true;
        world.backups = Some(Oracle {
            bug,
            is_damaged: seed.is_multiple_of(2),
            ..Oracle::default()
        });
        world.begin_with_entry(Entry::new(vec![backups::configure()]));
        world
    }

    /// Like [`Self::settle`]. Drills run one after another and keep starting and stopping tasks, so a world that still
    /// has one rests only after it.
    pub(super) fn settle_after_backups(&mut self) -> Result<(), Vec<InvariantViolation>> {
        self.heal();
        self.await_rest()?;

        if backups::unfinished(&self.newest).is_some() {
            let deadline = self.now + LAST_STEPS * TICK;
            while let Some(work) = backups::unfinished(&self.newest) {
                if self.now >= deadline {
                    self.note(33, Err(format!("this does not end: {work}")));
                }
                self.tick();
                self.verdict()?;
            }
            self.await_rest()?;
        }

        self.check_rest()?;
        self.note(33, temporary::none_is_left(&self.newest));
        self.verdict()
    }

    /// Perhaps starts or cancels a backup or a restore, or starts a check.
    pub(super) fn use_backups(&mut self, number: u64, leader: &mut Leader) {
        if self.backups.is_none() || !self.faults || leader.proposed(Kind::Backups) {
            return;
        }
        let (state, (time, wall)) = (self.state(number), self.time(number));
        let (Some(oracle), rng) = (&self.backups, &mut self.rng) else {
            return;
        };
        let services = Vec::from_iter(state.services().filter(|service| service.removed.is_none()));
        let Some(service) = rng.pick(&services) else {
            return;
        };

        let name = &service.spec.name;
        let operations = match rng.below(20) {
            // No machine there restores an anonymous volume.
            0..=3 if let Some(mounts) = &mut self.mounts => {
                mounts.request_backup(service);
                vec![backups::request(&state, name)]
            }
            0 | 1 => vec![backups::request(&state, name)],
            2 | 3 => {
                let all = oracle.repository.iter().enumerate();
                let own = Vec::from_iter(all.filter(|(_, (capture, _))| capture.service == *name));
                let (id, node) = (
                    RequestId::new(rng.id()),
                    NodeId::new(u128::from(1 + rng.below(MACHINES.into()))),
                );
                let start = rng.pick(&own).and_then(|(backup, (capture, _))| {
                    backups::start_restore(
                        &state,
                        (id, time),
                        service,
                        (backup.to_string(), capture),
                        node,
                        id.bits().is_multiple_of(3),
                    )
                });
                Vec::from_iter(start)
            }
            4 => backups::cancel_restore(&state, name),
            5 if rng.in_thousand(300) => Vec::from_iter(backups::cancel(&state, name, wall)),
            6 if rng.in_thousand(300) => vec![backups::request_check(&state)],
            _ => Vec::new(),
        };
        if !operations.is_empty() {
            let entry = Entry {
                time,
                wall,
                ..Entry::default()
            };
            self.propose(number, leader, entry.with(operations), Kind::Backups);
        }
    }

    /// Has a machine serve a call for a backup or a restore. A response may be lost after the work is done.
    pub(super) fn serve_backup(&mut self, number: u64, call: &BackupCall) -> Response {
        if self.rng.in_thousand(600) {
            return None;
        }
        let response = self.backup_response(number, call);
        if self.faults && self.rng.in_thousand(100) {
            return failure(ErrorKind::Other, "the connection was lost");
        }
        response
    }

    fn backup_response(&mut self, number: u64, call: &BackupCall) -> Response {
        let state = self.state(number);
        let unreached = failure(ErrorKind::Other, "the node cannot be reached");
        let output = match call {
            BackupCall::Save { service, run, part } => {
                let capture = backups::capture(&state, service, *run, *part)?;
                if capture.node.is_some_and(|node| !self.reaches(number, node)) {
                    return unreached;
                }
                if capture.dump.is_none() {
                    return failure(ErrorKind::Other, "no task can make the dump");
                }
                // A leader that has been replaced saves a past instant too.
                if state.applied() == self.newest.applied() {
                    let check = captures_current_copies(&state, &capture, self.disks.as_ref()?);
                    self.note(33, check);
                    if let Some(mounts) = &mut self.mounts {
                        let check = mounts.capture(&state, &capture);
                        self.note(40, check);
                    }
                }
                self.backups.as_mut()?.save(capture, self.disks.as_ref()?)
            }
            BackupCall::Fetch(id)
            | BackupCall::Load(id, _)
            | BackupCall::InspectCheck(id, _)
            | BackupCall::Install(id)
            | BackupCall::DiscardRestore(id) => {
                let (_, restore) = backups::restores(&state).find(|(other, _)| other == id)?;
                if !self.reaches(number, restore.node) {
                    return unreached;
                }
                let (oracle, disks) = (self.backups.as_mut()?, self.disks.as_mut()?);
                let running = Vec::from_iter(self.machines.get(&restore.node)?.running());
                return match call {
                    BackupCall::Fetch(_) => oracle.fetch(*id, &restore, disks, &running),
                    BackupCall::Load(_, task) if restore.runs_script => {
                        oracle.save_script(*id, disks, *task, &running)
                    }
                    BackupCall::Load(_, task) => {
                        oracle.load(*id, &restore, *task, running.contains(task))
                    }
                    BackupCall::InspectCheck(_, task) => {
                        oracle.inspect_drill(*id, &restore, disks, *task)
                    }
                    BackupCall::DiscardRestore(_) => oracle.discard(*id, &restore, disks, &running),
                    _ => oracle.install(*id, &restore, disks, &running),
                };
            }
            BackupCall::PlanDrill(service) => return self.plan_drill(number, service),
            BackupCall::Check(_) => {
                let oracle = self.backups.as_mut()?;
                oracle.summary.checked += 1;
                if oracle.is_damaged && oracle.bug != Some(BackupBug::OverlooksDamage) {
                    return failure(ErrorKind::Refused, "the repository contains errors");
                }
                BackupOutput::Done
            }
            BackupCall::Maintain | BackupCall::DiscardStaging(..) => BackupOutput::Done,
        };
        Some(Ok(Output::Backup(output)))
    }
}
