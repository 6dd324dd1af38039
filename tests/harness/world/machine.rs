//! A simulated machine: a worker that follows its assignment through the real `step`, and containers that take time,
//! fail and exit on their own.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use skep_proto::assignment::{AssignedTask, Assignment, Generation};
use skep_proto::file::FileId;
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::task::{TaskState, TaskStatus};
use skep_worker::testing::step::{
    Action, Cause, Ending, HealthState, Local, Moment, Mounts, Stage, step,
};
use skep_worker::testing::{PriorHealth, Writer, Writers};

use super::bug::Bug;
use super::clock::WallClock;
use super::program::{CRASHES_AFTER, Program};
use super::rng::Rng;

/// So long, in milliseconds, after its last word a machine lets hear of itself.
const HEARTBEAT_INTERVAL: u64 = 500;
/// A disk that has hung for this many milliseconds is reported. Shorter than a worker's, to fit into a world.
const DISK_TIMEOUT: u64 = 1000;
/// Milliseconds that a container of a machine with slow exits may go on writing after its stop signal.
const LONGEST_EXIT: u64 = 4000;

/// One machine.
#[derive(Clone, Debug)]
pub struct Machine {
    /// Its node.
    pub node: NodeId,
    /// It has power.
    pub alive: bool,
    /// Its daemon stands still until then; containers go on.
    pub still_until: u64,
    /// Its disk is full until then.
    pub full_until: u64,
    /// Its disk hangs during this time.
    pub hung: Range<u64>,
    /// Its wall clock.
    pub wall: WallClock,
    /// To a manager, if there is one.
    pub connection: Option<Connection>,
    /// When it tries to get one, and with whom first.
    pub tries: (u64, Option<u64>),
    /// A bug that is planted in it.
    pub bug: Option<Bug>,
    /// Whether a bad [`Program`] fails here.
    pub runs_bad_versions: bool,
    /// It is shutting down, and starts no container.
    pub shuts_down: bool,
    /// Its containers take seconds to exit after their stop signal.
    pub has_slow_exits: bool,
    /// Its containers run until they are killed.
    pub ignores_stop_signals: bool,
    /// When its daemon started: the origin of its monotonic clock.
    began: u64,
    assignment: Option<Assignment>,
    /// Contents of secrets and configs: in memory.
    contents: BTreeSet<(FileId, u64)>,
    held: BTreeMap<TaskId, LocalTask>,
    /// In memory.
    writers: Writers,
    /// Tasks that have ended here.
    over: BTreeSet<TaskId>,
    /// One that ended here and ran again.
    revived: Option<TaskId>,
    next_beat: u64,
}

/// A connection to a manager.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    /// To whom.
    pub manager: u64,
    /// The manager that relays it.
    pub via: Option<u64>,
    /// Later ones have higher numbers.
    pub number: u64,
    /// Since when one of both has not answered.
    pub quiet: Option<u64>,
}

#[derive(Clone, Debug, Default)]
struct LocalTask {
    local: Local,
    act: Option<(Action, u64)>,
    /// Its volumes are mounted, whatever its daemon believes.
    mounted: bool,
    /// When its container started.
    started: u64,
    /// When its container exits, which has got its stop signal.
    exits_at: Option<u64>,
    /// Its container has been created with its volumes, which it keeps from being removed.
    uses_volumes: bool,
}

/// What a machine says.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    /// Who.
    pub node: NodeId,
    /// To which manager.
    pub to: u64,
    /// By which connection.
    pub connection: u64,
    /// The generation of its current assignment.
    pub generation: Option<Generation>,
    /// What is true of its tasks.
    pub statuses: Vec<(TaskId, TaskStatus)>,
    /// What its networks show.
    pub networks: Vec<(NetworkId, u64)>,
    /// Whether it reports a disk fault.
    pub disk_fault: bool,
}

impl Machine {
    /// A machine that has just been switched on for the first time.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            alive: true,
            still_until: 0,
            full_until: 0,
            hung: 0..0,
            wall: WallClock::default(),
            connection: None,
            tries: (0, None),
            bug: None,
            runs_bad_versions: false,
            shuts_down: false,
            has_slow_exits: false,
            ignores_stop_signals: false,
            began: 0,
            assignment: None,
            contents: BTreeSet::new(),
            held: BTreeMap::new(),
            writers: Writers::default(),
            over: BTreeSet::new(),
            revived: None,
            next_beat: 0,
        }
    }

    /// Whether its daemon does anything now.
    pub fn runs(&self, now: u64) -> bool {
        self.alive && now >= self.still_until
    }

    /// Power comes back: containers are gone, the last assignment is on the disk.
    pub fn start(&mut self, now: u64) {
        self.alive = true;
        for held in self.held.values_mut() {
            held.mounted = false;
            match held.local.stage {
                Stage::Running { .. } => held.local.stage = ended(Cause::Lost),
                Stage::Created => held.local.stage = Stage::Absent,
                _ => {}
            }
        }
        self.begin(now);
    }

    /// Its daemon is started anew: containers go on, and what only the daemon knew is found out again.
    pub fn restart(&mut self, now: u64) {
        self.begin(now);
    }

    fn begin(&mut self, now: u64) {
        (self.began, self.next_beat, self.still_until) = (now, now, 0);
        (self.connection, self.tries) = (None, (now, None));
        self.contents.clear();
        self.writers = Writers::default();
        for (id, held) in &mut self.held {
            if held.mounted && matches!(held.local.stage, Stage::Created | Stage::Running { .. }) {
                self.writers.recover(*id);
            }
            held.act = None;
            let local = &mut held.local;
            let known = match local.health.is_well() {
                true => PriorHealth::Well,
                false => PriorHealth::Nothing,
            };
            (local.health, local.settled) = (HealthState::Unknown(known), false);
            // The grace begins anew.
            local.stopped = local.stopped.map(|_| Moment::default());
            if let Stage::Fetched | Stage::Attached = local.stage {
                local.stage = Stage::Absent;
            }
        }
        if let Some(assignment) = &self.assignment {
            self.writers.follow(assignment);
        }
    }

    /// A manager takes its call.
    pub fn connect(&mut self, (manager, via): (u64, Option<u64>), number: u64, now: u64) {
        self.connection = Some(Connection {
            manager,
            via,
            number,
            quiet: None,
        });
        self.next_beat = now;
    }

    /// Takes an assignment, unless it has a newer one or cannot write it down.
    pub fn accept_assignment(
        &mut self,
        new: Assignment,
        contents: BTreeSet<(FileId, u64)>,
        now: u64,
    ) {
        let held = self.assignment.as_ref().map(|old| old.generation);
        let newer = held.is_none_or(|held| held <= new.generation);
        let full = now < self.full_until || self.hung.contains(&now);
        if full || !(newer || self.bug == Some(Bug::ObeysTheOld)) {
            return;
        }
        self.contents.extend(contents);
        let needed = new.contents();
        self.contents.retain(|key| needed.contains(key));
        self.writers.follow(&new);
        self.assignment = Some(new);
        self.next_beat = 0;
    }

    /// A task that ended here and ran again.
    pub fn revived(&self) -> Option<TaskId> {
        self.revived
    }

    /// Tasks whose container runs.
    pub fn running(&self) -> BTreeSet<TaskId> {
        let runs =
            |held: &LocalTask| self.alive && matches!(held.local.stage, Stage::Running { .. });
        self.held
            .iter()
            .filter(|(_, held)| runs(held))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Ends a container without its daemon, as its supervisor does at the end of a lease.
    pub fn kill(&mut self, id: TaskId, now: u64) {
        if let Some(held) = self.held.get_mut(&id) {
            held.exits_at = Some(now);
        }
    }

    /// A task of its assignment.
    pub fn assigned(&self, id: TaskId) -> Option<&AssignedTask> {
        self.assignment.as_ref()?.tasks.get(&id).map(AsRef::as_ref)
    }

    /// The log index of its assignment.
    pub fn assignment_index(&self) -> u64 {
        self.assignment
            .as_ref()
            .map_or(0, |assignment| assignment.generation.index)
    }

    /// Tasks that keep their volumes from being removed, also those that have stopped.
    pub fn volume_users(&self) -> impl Iterator<Item = TaskId> {
        let users = self.held.iter().filter(|(_, held)| {
            held.uses_volumes && !matches!(held.local.stage, Stage::Removed(_))
        });
        users.map(|(id, _)| *id)
    }

    /// Tasks that have a volume mounted.
    pub fn mounted(&self) -> BTreeSet<TaskId> {
        let held = self.held.iter().filter(|(_, held)| held.mounted);
        held.map(|(id, _)| *id).collect()
    }

    /// What each container that runs shows of secrets and configs.
    pub fn shown(&self) -> BTreeMap<TaskId, BTreeMap<FileId, u64>> {
        let running = self.running();
        let held = self.held.iter().filter(|(id, _)| running.contains(id));
        held.map(|(id, held)| (*id, held.local.files.clone()))
            .collect()
    }

    /// Goes on for a tick; gives its word if it is time and somebody listens.
    pub fn tick(&mut self, now: u64, rng: &mut Rng, faults: bool) -> Option<Heartbeat> {
        if !self.runs(now) {
            return None;
        }
        let hung = self.hung.contains(&now);
        let statuses = match hung {
            true => Vec::new(),
            false => self.go_on(now, rng, faults),
        };
        let connection = self.connection?;
        if now < self.next_beat {
            return None;
        }
        self.next_beat = now + HEARTBEAT_INTERVAL;
        let networks = self
            .assignment
            .iter()
            .flat_map(|it| it.view.networks.iter());
        Some(Heartbeat {
            node: self.node,
            to: connection.manager,
            connection: connection.number,
            generation: self.assignment.as_ref().map(|it| it.generation),
            statuses,
            disk_fault: hung && now >= self.hung.start + DISK_TIMEOUT,
            networks: networks
                .map(|network| (network.id, network.revision))
                .collect(),
        })
    }

    fn go_on(&mut self, now: u64, rng: &mut Rng, faults: bool) -> Vec<(TaskId, TaskStatus)> {
        let Some(assignment) = self.assignment.take() else {
            return Vec::new();
        };
        let named = assignment.tasks.keys().chain(self.held.keys());
        let all: BTreeSet<TaskId> = named.copied().collect();
        let mut statuses = Vec::new();
        let moment = Moment(Duration::from_millis(now - self.began));
        let mut context = ActionContext {
            now,
            moment,
            wall: self.wall,
            full: now < self.full_until,
            faults,
            shuts_down: self.shuts_down,
            has_slow_exits: self.has_slow_exits,
            ignores_stop_signals: self.ignores_stop_signals,
            program: None,
            rng,
        };
        for id in all {
            let held = self.held.entry(id).or_default();
            let task = assignment.tasks.get(&id).map(AsRef::as_ref);
            let program = task.and_then(|it| Program::of(&it.spec));
            context.program = program.filter(|it| self.runs_bad_versions || it.is_job());
            if finish(held, task, &mut context) {
                self.next_beat = now;
            }
            match held.local.stage {
                Stage::Ended(_) | Stage::Removed(_) => {
                    self.over.insert(id);
                    if held.local.mounts != Mounts::Held {
                        self.writers.release(id);
                    }
                }
                Stage::Running { .. } if self.over.contains(&id) => self.revived = Some(id),
                _ => {}
            }
            held.local.contents.clone_from(&self.contents);
            if self.bug == Some(Bug::NeverUnmounts) {
                held.local.mounts = Mounts::Released;
            }
            let mut next = step(task, &held.local, moment);
            let begins = held.act.is_none_or(|(act, _)| act != next.action);
            let creates =
                begins && next.action == Action::Create && self.bug != Some(Bug::IgnoresWriters);
            if let Some(writer) = task.filter(|_| creates).and_then(Writer::of)
                && let Err(message) = self.writers.admit(&writer)
            {
                next.action = Action::Rest;
                next.status = Some(TaskStatus {
                    message,
                    ..TaskStatus::of(TaskState::Ready, held.local.since)
                });
                held.act = None;
            }
            statuses.extend(next.status.map(|status| (id, status)));
            if next.action == Action::Forget {
                self.held.remove(&id);
                self.writers.release(id);
            } else if begins && !refuses(self.bug, next.action, &held.local.stage) {
                let starts = task.filter(|_| next.action == Action::Start);
                let more = starts.map_or(0, |it| Program::start_time(&it.spec));
                held.act = Some((next.action, now + more + context.rng.below(200)));
            }
        }
        self.assignment = Some(assignment);
        statuses
    }
}

/// What decides how an act turns out.
struct ActionContext<'a> {
    now: u64,
    moment: Moment,
    wall: WallClock,
    full: bool,
    faults: bool,
    shuts_down: bool,
    has_slow_exits: bool,
    ignores_stop_signals: bool,
    /// The program of the current task, if it can fail.
    program: Option<Program>,
    rng: &'a mut Rng,
}

fn refuses(bug: Option<Bug>, action: Action, stage: &Stage) -> bool {
    match bug {
        Some(Bug::ReplacedKeepsRunning) => {
            matches!(action, Action::SignalStop(_) | Action::Kill)
        }
        Some(Bug::NeverStarts) => action == Action::Start,
        Some(Bug::NeverReplaces) => action == Action::Give && *stage != Stage::Created,
        _ => false,
    }
}

/// Carries out what was begun, if it is done by now; says whether something changed.
fn finish(
    held: &mut LocalTask,
    task: Option<&AssignedTask>,
    context: &mut ActionContext<'_>,
) -> bool {
    if let Stage::Running { .. } = held.local.stage
        && context.faults
        && context.rng.in_thousand(4)
    {
        let code = if context.rng.in_thousand(500) { 0 } else { 1 };
        turn(held, ended(Cause::Exited(code)), context);
        return true;
    }
    if let Stage::Running { .. } = held.local.stage
        && let Some(code) = context.program.and_then(Program::exit_code)
        && context.now >= held.started + CRASHES_AFTER
    {
        turn(held, ended(Cause::Exited(code)), context);
        return true;
    }
    if let Stage::Running { .. } = held.local.stage
        && held.exits_at.is_some_and(|at| at <= context.now)
    {
        turn(held, ended(Cause::Exited(143)), context);
        return true;
    }
    let Some((act, due)) = held.act else {
        return false;
    };
    let is_stuck = context.shuts_down || context.program == Some(Program::Hangs);
    if due > context.now || act == Action::Start && is_stuck {
        return false;
    }
    held.act = None;
    carry_out(held, act, task, context)
}

/// Completes an action; says whether something changed.
fn carry_out(
    held: &mut LocalTask,
    act: Action,
    task: Option<&AssignedTask>,
    context: &mut ActionContext<'_>,
) -> bool {
    mount(held, act, task, context);
    let stage = match act {
        Action::FetchImage | Action::Create if context.full => ended(Cause::CouldNotBegin),
        Action::FetchImage if context.faults && context.rng.in_thousand(20) => {
            ended(Cause::CouldNotBegin)
        }
        Action::FetchImage if context.program == Some(Program::Missing) => {
            ended(Cause::CouldNotBegin)
        }
        Action::FetchImage => Stage::Fetched,
        Action::Attach => Stage::Attached,
        Action::Create => {
            held.local.files.clear();
            Stage::Created
        }
        Action::Give => {
            let files = task.into_iter().flat_map(|task| &task.files);
            let here = files.filter(|it| held.local.contents.contains(&(it.file, it.revision)));
            held.local.files = here.map(|it| (it.file, it.revision)).collect();
            return true;
        }
        Action::Start => {
            held.started = context.now;
            held.local.health = HealthState::Never;
            Stage::Running { pid: 7 }
        }
        Action::LearnCheck => {
            held.local.health = HealthState::Never;
            return true;
        }
        Action::Cancel => ended(Cause::Cancelled),
        Action::Settle => {
            held.local.settled = true;
            return true;
        }
        Action::SignalStop(_) => {
            held.local.stopped = Some(context.moment);
            if context.has_slow_exits {
                held.exits_at = Some(context.now + context.rng.below(LONGEST_EXIT));
                return false;
            }
            if context.ignores_stop_signals || context.rng.in_thousand(300) {
                return false;
            }
            ended(Cause::Exited(143))
        }
        Action::Kill => {
            held.local.killed = true;
            ended(Cause::Exited(137))
        }
        Action::Remove => match held.local.stage.clone() {
            Stage::Ended(ending) => Stage::Removed(ending),
            _ => Stage::Removed(Ending {
                cause: Cause::Cancelled,
                error: String::new(),
            }),
        },
        Action::Unmount => return true,
        Action::Test
        | Action::PostStart
        | Action::PreStop
        | Action::Wait(_)
        | Action::Rest
        | Action::Forget => return false,
    };
    turn(held, stage, context);
    true
}

/// What an act does to a task's volumes. A creation that fails may have mounted them too.
fn mount(
    held: &mut LocalTask,
    act: Action,
    task: Option<&AssignedTask>,
    context: &mut ActionContext<'_>,
) {
    held.local.mounts = match act {
        Action::Create => task.map(Mounts::of).unwrap_or_default(),
        Action::Unmount if context.faults && context.rng.in_thousand(200) => Mounts::Stuck {
            reason: "it is busy".to_owned(),
            again: context.moment.after(Duration::from_millis(500)),
        },
        Action::Unmount => Mounts::Released,
        _ => return,
    };
    held.mounted = held.local.mounts != Mounts::Released;
    held.uses_volumes |= held.mounted;
}

fn turn(held: &mut LocalTask, stage: Stage, context: &ActionContext<'_>) {
    held.act = None;
    held.local.stage = stage;
    held.local.since = context.wall.shows(context.now);
}

fn ended(cause: Cause) -> Stage {
    Stage::Ended(Ending {
        cause,
        error: String::new(),
    })
}
