//! Deterministic simulation of a whole cluster in one thread, from one seed.
//!
//! Managers agree on one log and apply it. Any manager that believes it is the leader plans and sends assignments to
//! machines, which run the real `step`. Messages are lost, duplicated and delayed; managers and machines crash, hang,
//! are partitioned, and have full disks and wrong clocks; managers join and leave; commands are retried. Then the
//! faults stop, and the world must converge in bounded time. All checks run after each entry. The seed is the only
//! source of randomness, and no real clock affects the result.

pub mod backups;
pub mod bug;
mod calls;
mod chaos;
mod clock;
pub mod encryption;
pub mod fault;
pub mod files;
mod group;
#[cfg(test)]
mod histories;
mod identities;
mod leader;
mod leadership;
mod links;
pub mod logs;
mod machine;
pub mod maintenance;
mod manager;
pub mod many;
mod mounts;
pub mod partial;
mod pauses;
mod program;
pub mod rng;
pub mod routes;
pub mod scheduling;
mod settled;
pub mod stacks;
pub mod standby;
pub mod stops;
mod user;
pub mod versions;
mod visitors;
mod volumes;
mod writers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use skep_manager::state::{Change, Entry, Outcome, State, VolumeOperation};
use skep_proto::assignment::Assignment;
use skep_proto::ids::NodeId;
use skep_proto::level::{KNOWN, MINIMUM};
use skep_proto::option::VolumeLoss;
use skep_proto::service::UpdateState;

use crate::builders;
use crate::check::{self, Check, InvariantViolation};
use bug::Bug;
use clock::Moments;
use fault::Faults;
use files::FileVersion;
pub use identities::{IdentitySummary, simulate_with_identities};
use links::{Host, Links};
use machine::{Heartbeat, Machine};
use manager::{Disk, Manager, Members, Payload, Record};
pub use mounts::{MountSummary, simulate_with_mounts};
pub use pauses::{PauseSummary, simulate_with_pauses};
use rng::Rng;
use user::User;
pub use volumes::VolumeSummary;

/// Milliseconds of a tick.
const TICK: u64 = 100;
/// Ticks with faults.
const FAULTS: u64 = 250;
/// Ticks in which a healed world has to settle.
const SETTLE: u64 = 600;
/// Machines.
const MACHINES: u8 = 4;
/// Managers at first.
const MANAGERS: u64 = 3;

/// How much happened, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    /// Entries committed.
    pub entries: u64,
    /// Transitions that were checked: states after one another, and plans made both ways.
    pub checked: u64,
    /// What went wrong.
    pub faults: Faults,
    /// Commands answered.
    pub answered: u64,
    /// Leaders that were lost.
    pub leaders_lost: u64,
    /// Machines that lost power.
    pub deaths: u64,
    /// Links that were cut.
    pub cuts: u64,
    /// Tasks made.
    pub tasks: u64,
    /// Changes that no longer fit.
    pub dropped: u64,
    /// Turns of updates.
    pub updates: u64,
    /// Updates that came to their end.
    pub completed: u64,
    /// Canaries that held.
    pub canaries: u64,
    /// Updates that went back.
    pub rollbacks: u64,
    /// Secrets and configs that were rotated.
    pub rotations: u64,
}

impl Summary {
    /// What happened in both.
    #[must_use]
    pub fn and(self, other: &Self) -> Self {
        Self {
            entries: self.entries + other.entries,
            checked: self.checked + other.checked,
            faults: self.faults.and(&other.faults),
            answered: self.answered + other.answered,
            leaders_lost: self.leaders_lost + other.leaders_lost,
            deaths: self.deaths + other.deaths,
            cuts: self.cuts + other.cuts,
            tasks: self.tasks + other.tasks,
            dropped: self.dropped + other.dropped,
            updates: self.updates + other.updates,
            completed: self.completed + other.completed,
            canaries: self.canaries + other.canaries,
            rollbacks: self.rollbacks + other.rollbacks,
            rotations: self.rotations + other.rotations,
        }
    }
}

struct World {
    now: u64,
    moments: Moments,
    rng: Rng,
    bug: Option<Bug>,
    faults: bool,
    partial: partial::PartialFailures,
    /// What was committed, as the first that applied it had it.
    log: Vec<Record>,
    managers: BTreeMap<u64, Manager>,
    /// Managers that there are to be.
    wanted: BTreeSet<u64>,
    /// Those that are committed.
    members: Members,
    /// Number of the last manager.
    numbered: u64,
    /// Whether there ever was a leader.
    elected: bool,
    machines: BTreeMap<NodeId, Machine>,
    /// Number of the last connection.
    connections: u64,
    links: Links,
    mail: BTreeMap<(u64, u64), (Host, Host, InFlight)>,
    posted: u64,
    user: User,
    /// `None` if services have no named volumes.
    disks: Option<volumes::Disks>,
    writers: writers::Oracle,
    /// `None` unless services have every kind of mount.
    mounts: Option<mounts::Oracle>,
    /// `None` unless the user renames services, has machines join again, and prunes.
    identities: Option<identities::Identities>,
    /// `None` unless all stops are planned.
    stops: Option<stops::Stops>,
    /// Only in the worlds of maintenance turns.
    maintenance: Option<maintenance::Operators>,
    /// `None` unless the user sends further commands during updates.
    versions: Option<versions::Oracle>,
    /// `None` unless the user turns the encryption of all traffic on and off.
    encryption: Option<encryption::Oracle>,
    /// `None` unless the user makes backups and restores them.
    backups: Option<backups::Oracle>,
    standby: Option<standby::Oracle>,
    scheduling: scheduling::Oracle,
    routing: routes::Routing,
    pipeline: stacks::Pipeline,
    summary: Summary,
    broken: Vec<InvariantViolation>,
    /// States up to this place of the log were checked; this is the last of them.
    checked: usize,
    newest: State,
}

#[derive(Clone)]
enum InFlight {
    ToLeader(Heartbeat),
    /// What it is to do, and contents of secrets and configs.
    ToMachine(NodeId, Assignment, BTreeSet<FileVersion>),
}

/// Simulates one world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate(seed: u64, bug: Option<Bug>) -> Result<Summary, Vec<InvariantViolation>> {
    World::new(seed, bug).simulate()
}

/// Simulates one world in which services use secrets and configs, which are rotated.
///
/// # Errors
/// As [`simulate`].
pub fn simulate_with_files(
    seed: u64,
    bug: Option<Bug>,
) -> Result<Summary, Vec<InvariantViolation>> {
    World::with_files(seed, bug).simulate()
}

/// Simulates one world in which most services have a local volume.
///
/// # Errors
/// As [`simulate`].
pub fn simulate_with_volumes(seed: u64) -> Result<VolumeSummary, Vec<InvariantViolation>> {
    let mut world = World::with_volumes(seed);
    world.simulate()?;
    Ok(world.disks.map(|it| it.summary).unwrap_or_default())
}

/// Like [`simulate_with_volumes`], with bind mounts too.
///
/// # Errors
/// The invariants that were broken.
pub fn simulate_with_bind_mounts(seed: u64) -> Result<VolumeSummary, Vec<InvariantViolation>> {
    // Only these seeds give a cluster that has reached this release's level.
    let mut world = World::with_volumes(2 * seed);
    world.user.bind_mounts = true;
    world.simulate()?;
    Ok(world.disks.map(|disks| disks.summary).unwrap_or_default())
}

/// Founds the cluster in the middle of a rolling upgrade: every other node runs the previous release, and with every other
/// seed the cluster's level has not risen yet.
fn first_entry(seed: u64) -> Entry {
    let level_for = |number: u64| {
        if number.is_multiple_of(2) {
            KNOWN
        } else {
            MINIMUM
        }
    };
    let mut cluster = builders::cluster();
    cluster.feature_level = level_for(seed);

    let mut changes = vec![Change::PutCluster(Arc::new(cluster))];
    for number in 1..=MACHINES {
        let mut node = builders::node(number);
        node.description.level = level_for(number.into());
        let public = format!("203.0.113.{number}");
        node.spec
            .labels
            .insert("skep.public-address".into(), public);
        changes.push(Change::PutNode(Arc::new(node)));
    }
    let entry = Entry {
        changes,
        ..Entry::default()
    };
    // Only the worlds with volumes have a user who helps a task that waits for its data.
    let records = VolumeOperation::Enable(Some(VolumeLoss::Empty));
    entry.with(vec![records.into()])
}

impl World {
    fn with_files(seed: u64, bug: Option<Bug>) -> Self {
        let mut world = Self::new(seed, bug);
        world.user.files = true;
        world.begin_with(files::at_first().collect());
        world
    }

    fn with_volumes(seed: u64) -> Self {
        let mut world = Self::new(seed, None);
        (world.user.volumes, world.disks) = (true, Some(volumes::Disks::default()));
        let wait = VolumeOperation::SetOnLoss(None).into();
        world.begin_with_entry(Entry::new(vec![wait]));
        world
    }

    fn simulate(&mut self) -> Result<Summary, Vec<InvariantViolation>> {
        self.run_with_faults()?;
        self.settle()
    }

    fn run_with_faults(&mut self) -> Result<(), Vec<InvariantViolation>> {
        for _ in 0..FAULTS {
            self.suffer();
            self.tick();
            self.verdict()?;
        }
        Ok(())
    }

    /// Ends the faults, and checks that the world comes to rest.
    fn settle(&mut self) -> Result<Summary, Vec<InvariantViolation>> {
        self.heal();
        self.await_rest()?;
        self.check_rest()?;
        Ok(self.summary)
    }

    fn await_rest(&mut self) -> Result<(), Vec<InvariantViolation>> {
        for tick in 0..SETTLE {
            self.tick();
            self.verdict()?;
            if tick % 20 == 19 && self.ends().is_empty() {
                break;
            }
        }
        Ok(())
    }

    fn check_rest(&mut self) -> Result<(), Vec<InvariantViolation>> {
        self.broken = self.ends();
        self.verdict()
    }

    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let machine = |number| {
            let mut machine = Machine::new(NodeId::new(u128::from(number)));
            machine.bug = bug;
            (machine.node, machine)
        };
        let members = Members {
            voters: (1..=MANAGERS).collect(),
            learners: BTreeSet::new(),
        };
        let mut world = Self {
            now: 0,
            moments: Moments::default(),
            rng: Rng::new(seed),
            bug,
            faults: true,
            partial: partial::PartialFailures::new(seed, bug),
            log: Vec::new(),
            managers: (1..=MANAGERS).map(|it| (it, Manager::new(it, 0))).collect(),
            wanted: members.voters.clone(),
            members: members.clone(),
            numbered: MANAGERS,
            elected: false,
            machines: (1..=MACHINES).map(machine).collect(),
            connections: 0,
            links: Links::default(),
            mail: BTreeMap::new(),
            posted: 0,
            user: User::default(),
            disks: None,
            mounts: None,
            writers: writers::Oracle::default(),
            identities: None,
            stops: None,
            maintenance: None,
            versions: None,
            encryption: None,
            backups: None,
            standby: None,
            scheduling: scheduling::Oracle::default(),
            routing: routes::Routing::default(),
            pipeline: stacks::Pipeline::default(),
            summary: Summary::default(),
            broken: Vec::new(),
            checked: 0,
            newest: State::default(),
        };
        let members = Arc::new(members);
        for manager in world.managers.values_mut() {
            manager.write(Payload::Members(members.clone()));
        }
        world.begin_with_entry(first_entry(seed));
        world
    }

    /// Puts an entry into all logs, before anything else happens.
    fn begin_with(&mut self, changes: Vec<Change>) {
        self.begin_with_entry(Entry {
            changes,
            ..Entry::default()
        });
    }

    fn begin_with_entry(&mut self, entry: Entry) {
        let entry = Arc::new(entry);
        for manager in self.managers.values_mut() {
            manager.write(Payload::Entry(entry.clone()));
            manager.sync(Disk::Prompt);
        }
    }

    fn verdict(&mut self) -> Result<(), Vec<InvariantViolation>> {
        if self.broken.is_empty() {
            Ok(())
        } else {
            Err(std::mem::take(&mut self.broken))
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        self.agree();
        self.connect();
        self.deliver();
        self.run_leaders();
        self.retire();
        self.follow();
        self.run_machines();
        self.use_disks();
        self.write_rows();
        self.use_mounts();
        self.check_writers();
        self.change_identities();
        self.route_requests();
        self.watch_containers();
        self.check_encryption();
    }

    fn state(&self, number: u64) -> State {
        let manager = self.managers.get(&number);
        manager.map(|it| it.state.clone()).unwrap_or_default()
    }

    /// A manager applies the next entry that it knows to be committed, with all checks if it is the first to do so.
    fn apply_next(&mut self, number: u64) -> Option<(usize, Outcome)> {
        let manager = self.managers.get_mut(&number)?;
        let (place, record) = manager.next()?;
        self.witness(place, &record);
        let Payload::Entry(entry) = &record.what else {
            self.checked = self.checked.max(place);
            return Some((place, Outcome::default()));
        };
        let manager = self.managers.get_mut(&number)?;
        let before = manager.state.clone();
        let bug = self.bug.filter(|bug| *bug != Bug::UnknownTaskPanics);
        let outcome = bug::apply(bug, number, &mut manager.state, place as u64, entry);
        let after = manager.state.clone();
        if place > self.checked {
            self.checked = place;
            self.summary.entries += 1;
            self.summary.checked += 1;
            self.check_states(&before, &after, entry);
            self.newest = after;
        } else if place == self.checked {
            let agree = check::replicas_agree(&self.newest, &after);
            self.note(11, agree);
        }
        Some((place, outcome))
    }

    fn check_states(&mut self, before: &State, after: &State, entry: &Entry) {
        let newest = |state: &State| state.files().map(|file| file.newest()).sum::<u64>();
        self.summary.rotations += newest(after).saturating_sub(newest(before).max(2));
        if after.tasks().count() > before.tasks().count() {
            self.summary.tasks += 1;
        }
        self.note(1, check::observed_state_never_moves_back(before, after));
        self.note(2, check::a_task_never_changes_node(before, after));
        self.note(3, check::one_task_per_slot_is_to_run(before, after));
        self.note(4, check::nothing_is_held_twice(after));
        self.note(5, check::no_placement_exceeds_a_node(after));
        self.note(6, check::unfit_nodes_get_no_new_task(before, after));
        self.note(7, check::a_removed_service_leaves_nothing(after));
        self.note(13, check::acknowledged_is_kept(after, &self.user.certain()));
        self.writers.observe(before, after);
        if let Some(oracle) = &mut self.encryption {
            oracle.observe(after);
        }
        let chosen = self
            .disks
            .as_mut()
            .is_some_and(|disks| disks.observe(after, entry));
        let backups = self.backups.as_ref().zip(self.disks.as_mut());
        let restored = backups.is_some_and(|(oracle, disks)| oracle.observe(after, entry, disks));
        let promoted = self.check_promotions(before, after);
        // A user's choice of another copy, or of a backup, stops tasks, whatever an update has promised.
        if !chosen && !restored && !promoted && !self.stops_beside_updates(before) {
            self.note(14, check::updates_keep_what_they_promise(before, after));
        }
        if let Some(mounts) = &mut self.mounts {
            mounts.observe(before, after, entry);
        }
        self.check_versions(before, after);
        self.check_scheduling(before, after);
        self.check_routes(before, after);
        let releases = self.pipeline.check(before, after);
        self.note(39, releases);
        self.check_proofs(after);
        self.count_updates(before, after);
    }

    fn count_updates(&mut self, before: &State, after: &State) {
        for service in after.services() {
            let Some(update) = &service.update else {
                continue;
            };
            let old = before.service(service.id).and_then(|it| it.update.as_ref());
            if old.is_none_or(|old| (old.to, old.state) != (update.to, update.state)) {
                self.summary.updates += 1;
                self.summary.rollbacks += u64::from(update.state == UpdateState::RollbackStarted);
                self.summary.canaries += u64::from(update.state == UpdateState::Canary);
                self.summary.completed += u64::from(update.state.finished());
            }
        }
    }

    fn note(&mut self, number: u8, check: Check) {
        self.broken.extend(check::holds(number, check).err());
    }

    /// Who does not lead applies some of the log; now and then one loads what it has as from a snapshot, or gets nonsense.
    fn follow(&mut self) {
        let sending = self.managers.values().any(Manager::receives);
        for number in self.numbers() {
            let max = self.rng.index(4);
            let load = self.rng.in_thousand(20);
            let now = self.now;
            let manager = self.managers.get(&number);
            if manager.is_some_and(|it| it.runs(now) && it.leads.is_none()) {
                for _ in 0..max {
                    self.apply_next(number);
                }
            }
            let Some(manager) = self.managers.get_mut(&number) else {
                continue;
            };
            // What a newcomer lacks behind its snapshot stays until it has that.
            manager.keep_snapshot(|| !sending);
            if load {
                let agree = check::indexes_follow_from_objects(&manager.state);
                manager.state = manager.state.reloaded();
                self.note(11, agree);
            }
        }
        if self.rng.in_thousand(100) {
            self.scramble();
        }
    }

    /// Changes of any time in any order, on a copy.
    fn scramble(&mut self) {
        let mut changes = Vec::new();
        for _ in 0..20 {
            if let Some(record) = self.rng.pick(&self.log)
                && let Payload::Entry(entry) = &record.what
            {
                changes.extend(self.rng.pick(&entry.changes).cloned());
            }
        }
        let entry = Entry {
            changes,
            ..Entry::default()
        };
        let bug = self.bug.filter(|bug| *bug == Bug::UnknownTaskPanics);
        let numbers = self.numbers();
        let number = self.rng.pick(&numbers).copied().unwrap_or_default();
        let apply = |state: &mut State, index: u64, entry: &Entry| {
            bug::apply(bug, number, state, index, entry)
        };
        let check = check::apply_never_panics(&self.state(number), &entry, apply);
        self.note(10, check);
    }

    fn run_machines(&mut self) {
        let mut beats: VecDeque<Heartbeat> = VecDeque::new();
        let mut revived = Ok(());
        for machine in self.machines.values_mut() {
            beats.extend(machine.tick(self.now, &mut self.rng, self.faults));
            if let Some(task) = machine.revived() {
                revived = Err(format!(
                    "{task} had ended on {} and runs again",
                    machine.node
                ));
            }
        }
        self.note(1, revived);
        for mut heartbeat in beats {
            heartbeat.disk_fault &= !self.partial.ignored;
            let mounted = self.machines.get(&heartbeat.node).map(Machine::mounted);
            let mounted = mounted.unwrap_or_default();
            self.note(
                16,
                check::stopped_tasks_hold_no_mount(&heartbeat.statuses, &mounted),
            );
            let (from, to) = (Host::Machine(heartbeat.node), Host::Manager(heartbeat.to));
            self.post(from, to, InFlight::ToLeader(heartbeat));
        }
    }
}
