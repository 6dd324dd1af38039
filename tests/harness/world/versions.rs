//! Worlds in which a second and a third command of every kind arrive while an update runs, is held, is paused or rolls back.
//!
//! 31. A version reaches no more than its first batch until its own conditions have been met, whichever later command
//!     carries it; and an acknowledged rotation reaches every task.
//!
//! A version is an image. Its name says what it was released with, so the check does not read the update's own record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_manager::plan::{
    Author, aborted, job_before, paused, promoted, resumed, revised, rolled_back, run_again,
    stop_failed_tasks, stuck, waits_for, with_canary,
};
use skep_manager::state::{Change, State};
use skep_proto::file::Rotation;
use skep_proto::ids::RequestId;
use skep_proto::service::{Service, UpdateState};
use skep_proto::spec::{FailureAction, Mode, ServiceSpec, TaskSpec, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState};

use super::program::Program;
use super::rng::Rng;
use super::user::{Command, PendingCommand};
use super::{World, files};
use crate::builders::{self, MIB};
use crate::check::{Check, InvariantViolation};

/// Ticks in which the user sends commands.
const BUSY: u64 = 400;
pub(super) const NAME: &str = "web";
const JOB_NAME: &str = "web.before";
/// The reason of a revision for which the user has named an earlier one.
const NAMED: &str = "undo --to";

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionBug {
    /// A later change does not wait for the job of its version, as in release 0.2.0.
    SkipsJob,
    /// A later change promotes the canary of its version, as in release 0.2.0.
    SkipsCanary,
    /// A rollback returns to the content from before a rotation, as in release 0.2.0.
    LosesRotation,
}

/// The kinds of command that have met an update, each with what that update was doing.
pub type Encounters = BTreeSet<(&'static str, &'static str)>;

/// A command of these worlds.
#[derive(Clone, Debug)]
pub struct Request {
    kind: Kind,
    bug: Option<VersionBug>,
}

#[derive(Clone, Debug)]
enum Kind {
    Release(Release),
    /// An update of the memory limit, to so many bytes.
    Limit(u64),
    Force,
    Scale(u32),
    Rotate,
    Undo,
    UndoTo(u64),
    Pause,
    Resume,
    Promote,
    Abort,
}

#[derive(Clone, Debug)]
struct Release {
    /// Makes the image unique, and is the id of a new job.
    number: u128,
    program: Program,
    job: Option<Program>,
    has_canary: bool,
    failure_action: FailureAction,
}

/// What has happened so far.
#[derive(Default)]
pub(super) struct Oracle {
    /// The images whose job has succeeded.
    migrated: BTreeSet<String>,
    promoted: BTreeSet<String>,
    /// For each image that crashes, the slots in which it has taken the place of a working task.
    taken: BTreeMap<String, BTreeSet<Slot>>,
    /// The commands are over, and no version crashes any more.
    is_healed: bool,
    /// The revision of the secret that every task is to get.
    rotated: u64,
}

/// Runs one such world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_versions(
    seed: u64,
    bug: Option<VersionBug>,
) -> Result<Encounters, Vec<InvariantViolation>> {
    let mut world = World::with_files(seed, None);
    (world.faults, world.versions) = (false, Some(Oracle::default()));
    for machine in world.machines.values_mut() {
        machine.runs_bad_versions = true;
    }

    let mut encounters = Encounters::new();
    for _ in 0..BUSY {
        if world.user.asked.is_none() {
            let command = next_command(&world.newest, &mut world.rng, bug, &mut encounters);
            world.user.asked = command.map(|command| PendingCommand {
                request: RequestId::new(world.rng.id()),
                command,
                send_at: world.now,
            });
        }
        world.tick();
        world.verdict()?;
    }

    for machine in world.machines.values_mut() {
        machine.runs_bad_versions = false;
    }
    if let Some(oracle) = &mut world.versions {
        oracle.is_healed = true;
    }
    world.settle()?;
    if let Some(oracle) = &world.versions {
        let check = oracle.rotation_has_arrived(&world.newest);
        world.note(31, check);
    }
    world.verdict().map(|()| encounters)
}

fn next_command(
    state: &State,
    rng: &mut Rng,
    bug: Option<VersionBug>,
    encounters: &mut Encounters,
) -> Option<Command> {
    let Some(service) = state.service_named(NAME) else {
        state.file(files::FILES[0])?;
        return Some(Command::Create(Arc::new(invent(state, rng))));
    };
    // The first version has to run, or no rollback has a target.
    let is_starting =
        service.revision == 1 && state.tasks_of(service.id).filter(|it| runs(it)).count() < 4;
    if is_starting || !rng.in_thousand(90) {
        return None;
    }

    let phase = service.unfinished().map(|update| match update.state {
        UpdateState::Canary => "held",
        state if state.paused() => "paused",
        state if state.rolls_back() => "rolling back",
        _ if update.waits_for().is_some() => "held",
        _ => "running",
    });
    let (name, kind) = match rng.below(14) {
        0 | 1 => ("limit", Kind::Limit((100 + rng.below(1000)) * MIB)),
        2 => ("rotate", Kind::Rotate),
        _ if phase.is_none() => ("release", Kind::Release(release(rng))),
        3 => ("release", Kind::Release(release(rng))),
        4 => ("force", Kind::Force),
        5 => ("scale", Kind::Scale(3 + u32::try_from(rng.below(3)).ok()?)),
        6..=8 => ("undo", Kind::Undo),
        9 => (
            "undo --to",
            Kind::UndoTo(rng.pick(&service.history)?.number),
        ),
        10 => ("pause", Kind::Pause),
        11 => ("resume", Kind::Resume),
        12 => ("promote", Kind::Promote),
        _ => ("abort", Kind::Abort),
    };
    encounters.extend(phase.map(|phase| (name, phase)));
    Some(Command::Version(Request { kind, bug }))
}

fn invent(state: &State, rng: &mut Rng) -> Service {
    let mut task = builders::task_spec();
    Program::Works.install(&mut task, true);
    task.restart.delay = Duration::from_millis(500);
    task.container.stop_grace = Duration::from_secs(1);
    task.container.secrets = vec![files::used(state, files::KEY, "/key")];

    let mut spec = builders::service_spec(NAME, 4, task);
    spec.update.monitor = Duration::from_millis(1500);
    if rng.in_thousand(500) {
        spec.update.order = UpdateOrder::StartFirst;
    }
    spec.rollback = spec.update.clone();
    builders::service(rng.id(), spec)
}

fn release(rng: &mut Rng) -> Release {
    let jobs = [Program::JobSucceeds, Program::JobFails];
    Release {
        number: rng.id(),
        program: [Program::Works, Program::Works, Program::Crashes][rng.index(3)],
        job: jobs.get(rng.index(4)).copied(),
        has_canary: rng.in_thousand(350),
        failure_action: [FailureAction::Pause, FailureAction::Rollback][rng.index(2)],
    }
}

impl Request {
    /// The changes that carry it out; `None` if it is refused or has nothing to do.
    pub fn changes(&self, state: &State) -> Option<Vec<Change>> {
        let old = state.service_named(NAME)?;
        let author = Author::default();
        let mut changes = Vec::new();
        let new = match &self.kind {
            Kind::Release(release) => release.apply(state, old, &mut changes)?,
            Kind::Limit(bytes) => {
                self.change(state, old, |spec| spec.task.limits.memory = Some(*bytes))
            }
            Kind::Force => self.change(state, old, |spec| spec.task.force += 1),
            Kind::Scale(replicas) => self.change(state, old, |spec| {
                let replicas = *replicas;
                spec.mode = Mode::Replicated { replicas };
            }),
            Kind::Rotate => {
                changes.push(files::rotated(state, files::FILES[0], Rotation::Rolling)?);
                let next = state.file(files::FILES[0])?.newest() + 1;
                self.change(state, old, |spec| {
                    spec.task.container.secrets[0].revision = Some(next);
                })
            }
            Kind::Undo if self.bug == Some(VersionBug::LosesRotation) => revised(
                state,
                old,
                ServiceSpec::clone(&old.rollback_target()?.spec),
                author,
            ),
            Kind::Undo => rolled_back(state, old, None, author).ok()?,
            Kind::UndoTo(number) => {
                let why = NAMED.to_owned();
                rolled_back(state, old, Some(*number), Author { why, ..author }).ok()?
            }
            Kind::Pause => paused(old, String::new())?,
            Kind::Resume => {
                if let Some(job) = state.service_named(JOB_NAME).filter(|_| stuck(state, old)) {
                    changes.push(put(run_again(
                        state,
                        job,
                        ServiceSpec::clone(&job.spec),
                        author,
                    )));
                }
                changes.extend(stop_failed_tasks(state, old, state.time()));
                resumed(old, String::new())?
            }
            Kind::Promote => promoted(old, String::new()).ok()?,
            Kind::Abort => aborted(state, old, author).ok()??,
        };
        changes.push(put(new));
        Some(changes)
    }

    /// A change that keeps the image.
    fn change(&self, state: &State, old: &Service, edit: impl FnOnce(&mut ServiceSpec)) -> Service {
        let mut spec = ServiceSpec::clone(&old.spec);
        edit(&mut spec);
        let mut new = revised(state, old, spec, Author::default());
        match (self.bug, &mut new.update) {
            (Some(VersionBug::SkipsJob), Some(update)) => update.before = None,
            (Some(VersionBug::SkipsCanary), Some(update)) => update.canary = None,
            _ => {}
        }
        new
    }
}

impl Release {
    fn apply(&self, state: &State, old: &Service, changes: &mut Vec<Change>) -> Option<Service> {
        let mut spec = ServiceSpec::clone(&old.spec);
        self.program.install(&mut spec.task, true);
        let job = if self.job.is_some() { "-job" } else { "" };
        let canary = if self.has_canary { "-canary" } else { "" };
        spec.task.container.image.name += &format!(":{:x}{job}{canary}", self.number);
        spec.update.failure_action = self.failure_action;

        let mut new = revised(state, old, spec, Author::default());
        if self.has_canary {
            new = with_canary(state, old, new, 1).ok()?;
        }
        let Some(program) = self.job else {
            return Some(new);
        };

        let image = new.spec.task.container.image.clone();
        let mut spec = job_before(&new.spec, image.clone(), Vec::new());
        program.install(&mut spec.task, true);
        (spec.task.container.image, spec.task.container.secrets) = (image, Vec::new());
        let job = match state.service_named(JOB_NAME) {
            Some(job) => run_again(state, job, spec, Author::default()),
            None => builders::service(self.number, spec),
        };
        let new = waits_for(new, &job).ok()?;
        changes.push(put(job));
        Some(new)
    }
}

fn put(service: Service) -> Change {
    Change::PutService(Arc::new(service))
}

fn runs(task: &Task) -> bool {
    (task.status.state, task.desired) == (TaskState::Running, TaskState::Running)
}

fn image(spec: &TaskSpec) -> &String {
    &spec.container.image.name
}

/// The revision of the secret that the newest spec of a service gets.
fn content(state: &State, service: &Service) -> u64 {
    state.given(&service.spec.task)[0].revision
}

impl World {
    pub(super) fn check_versions(&mut self, before: &State, after: &State) {
        let services = before.service_named(NAME).zip(after.service_named(NAME));
        let (Some(oracle), Some((old, new))) = (&mut self.versions, services) else {
            return;
        };
        oracle.note_conditions(after, old, new);
        let checks = [
            oracle.keeps_first_batch(before, after, new),
            oracle.keeps_rotation(after, old, new),
        ];
        for check in checks {
            self.note(31, check);
        }
    }
}

impl Oracle {
    fn note_conditions(&mut self, state: &State, old: &Service, new: &Service) {
        let job = state.service_named(JOB_NAME);
        let tasks = job.into_iter().flat_map(|job| state.tasks_of(job.id));
        let succeeded = tasks.filter(|task| task.status.state == TaskState::Complete);
        let specs = succeeded.filter_map(|task| state.template(task.service, task.template));
        self.migrated.extend(specs.map(|spec| image(spec).clone()));

        let current = image(&new.spec.task);
        let has_canary = |service: &Service| {
            service
                .update
                .as_ref()
                .is_some_and(|it| it.canary.is_some())
        };
        if old.revision == new.revision && has_canary(old) && !has_canary(new) {
            self.promoted.insert(current.clone());
        }

        // A user who names a revision with another image deploys that image anew, without conditions.
        let is_named = new
            .kept(new.revision)
            .is_some_and(|it| it.why.starts_with(NAMED));
        if is_named && current != image(&old.spec.task) {
            self.migrated.insert(current.clone());
            self.promoted.insert(current.clone());
        }
    }

    fn keeps_first_batch(&mut self, before: &State, after: &State, service: &Service) -> Check {
        let wanted = after
            .tasks_of(service.id)
            .filter(|task| task.desired <= TaskState::Running);
        let mut slots: BTreeMap<&String, BTreeSet<Slot>> = BTreeMap::new();
        for task in wanted {
            let spec = &service.templates[&task.template];
            slots.entry(image(spec)).or_default().insert(task.slot);

            let works = |old: &Arc<Task>| {
                let spec = before.template(old.service, old.template);
                runs(old) && spec.is_some_and(|spec| Program::of(spec) == Some(Program::Works))
            };
            if !self.is_healed
                && Program::of(spec) == Some(Program::Crashes)
                && before.tasks_in(service.id, task.slot).any(works)
            {
                let taken = self.taken.entry(image(spec).clone()).or_default();
                taken.insert(task.slot);
            }
        }
        for (image, taken) in &mut self.taken {
            taken.retain(|slot| slots.get(image).is_some_and(|slots| slots.contains(slot)));
        }

        for (image, slots) in slots {
            let unmet = if image.contains("-job") && !self.migrated.contains(image) {
                "its job has not succeeded"
            } else if image.contains("-canary") && !self.promoted.contains(image) && slots.len() > 1
            {
                "its canary was not promoted"
            } else if self.taken.get(image).is_some_and(|taken| taken.len() > 1) {
                "it crashes"
            } else {
                continue;
            };
            return Err(format!(
                "{image} is in {slots:?}, although {unmet}\n{}",
                describe(before, service)
            ));
        }
        Ok(())
    }

    /// A user who undoes a paused rotation, and nothing else, takes it back.
    fn keeps_rotation(&mut self, state: &State, old: &Service, new: &Service) -> Check {
        let mut aligned = new.spec.task.clone();
        aligned
            .container
            .secrets
            .clone_from(&old.spec.task.container.secrets);
        let content = content(state, new);
        let is_stopped = old
            .unfinished()
            .is_some_and(|it| it.state.paused() || !it.failed.is_empty());
        let has_failed = new.undoing().is_some();
        if content < self.rotated && !(aligned == old.spec.task && (is_stopped || has_failed)) {
            return Err(format!(
                "revision {} has lost the rotation to content {}",
                new.revision, self.rotated
            ));
        }
        self.rotated = content;
        Ok(())
    }

    fn rotation_has_arrived(&self, state: &State) -> Check {
        let service = state.service_named(NAME);
        let Some(service) = service.filter(|service| service.unfinished().is_none()) else {
            return Ok(());
        };
        for task in state.tasks_of(service.id).filter(|task| runs(task)) {
            let given = state.given(&service.templates[&task.template]);
            if given.iter().any(|file| file.revision < self.rotated) {
                return Err(format!("{task:?} lacks content {}", self.rotated));
            }
        }
        Ok(())
    }
}

fn describe(before: &State, service: &Service) -> String {
    let revisions = service.history.iter().map(|revision| {
        let (number, image) = (revision.number, image(&revision.spec.task));
        format!(
            "  revision {number}: {image} {} {}\n",
            revision.abandoned, revision.why
        )
    });
    let tasks = before.tasks_of(service.id);
    let tasks = tasks
        .filter(|task| task.desired <= TaskState::Running)
        .map(|task| {
            let (slot, template) = (task.slot, task.template);
            format!(
                "  slot {slot} had template {template}: {}\n",
                task.status.state
            )
        });
    format!(
        "{}{:?}",
        String::from_iter(revisions.chain(tasks)),
        service.update
    )
}
