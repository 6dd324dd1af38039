//! Worlds in which CI jobs deploy one stack at the same time, while jobs are killed and leaders fail: invariants 39, 41 and 42.
//!
//! The check looks at the specs and the tasks, and takes only the phase from a release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_manager::state::{Change, Entry, State};
use skep_manager::testing::stacks::ReleaseClient;
use skep_proto::ids::{RequestId, TaskId};
use skep_proto::option::BACKUP;
use skep_proto::service::Service;
use skep_proto::spec::{FailureAction, Mode, STACK_LABEL, ServiceSpec, TaskSpec, UpdateOrder};
use skep_proto::task::TaskState;
use skep_proto::time::ClusterTime;
use skep_proto::wire::{ReleaseMember, ReleasePhase};

use super::World;
use super::program::Program;
use super::user::{Command, PendingCommand};
use crate::builders;
use crate::check::{Check, InvariantViolation};

/// Ticks in which the services start, in which jobs begin, and in which all releases then have to end.
const START: u64 = 60;
const BUSY: u64 = 1200;
const SETTLE: u64 = 1800;

const STACK: &str = "shop";
const MIGRATION: &str = "migrate";
/// Each depends on the one before it.
const SERVICES: [&str; 3] = [MIGRATION, "web", "worker"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Good,
    MigrationFails,
    MigrationHasNoNode,
    WorkerCrashes,
    Rollback,
    /// The leader queues it after a restore, and it has no client.
    Refresh,
}

/// One CI job.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    client: ReleaseClient,
    version: u64,
    kind: Kind,
    atomic: bool,
    failure_action: FailureAction,
    killed_at: u64,
    /// It gets SIGINT, and not SIGKILL.
    is_cancelled: bool,
}

#[derive(Default)]
pub(super) struct Pipeline {
    jobs: Vec<Job>,
    /// The versions of the deploys that have succeeded, and were not rolled back since.
    versions: Vec<u64>,
    results: BTreeMap<ReleasePhase, u64>,
    /// The tasks that existed when the turn of a refresh began.
    before_refresh: BTreeSet<TaskId>,
}

/// Runs one such world, and returns how many releases have ended in each phase. Without `atomic`, the check has to fail.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_stacks(
    seed: u64,
    atomic: bool,
) -> Result<BTreeMap<ReleasePhase, u64>, Vec<InvariantViolation>> {
    Ok(run(seed, atomic)?.pipeline.results)
}

/// Returns the world after all its deploys.
pub(super) fn run(seed: u64, atomic: bool) -> Result<World, Vec<InvariantViolation>> {
    // Only these seeds give a cluster that has reached this release's level.
    let mut world = World::new(2 * seed, None);
    world.faults = false;

    for machine in world.machines.values_mut() {
        machine.runs_bad_versions = true;
    }
    let first = Job {
        kind: Kind::Good,
        ..world.new_job(atomic)
    };
    let services = SERVICES.map(|name| {
        Change::PutService(Arc::new(builders::service(
            world.rng.id(),
            first.spec(name),
        )))
    });
    world.begin_with(services.into());
    world.pipeline.versions.push(first.version);

    for tick in 0..START + BUSY + SETTLE {
        world.tick();
        if tick == START + BUSY {
            // Whatever came before, it has to succeed. A killed job that changed nothing keeps its turn until one waits.
            let last = Job {
                kind: Kind::Good,
                killed_at: u64::MAX,
                ..world.new_job(atomic)
            };
            world.pipeline.jobs.push(last);
        }

        if tick >= START {
            let schedule = world.pipeline.check_schedule(&world.newest);
            world.note(42, schedule);
            let is_busy = tick < START + BUSY;
            if !is_busy && world.pipeline.jobs.is_empty() {
                break;
            }
            world.run_jobs(is_busy, atomic);
        }
        world.verdict()?;
    }
    if let Some(job) = world.pipeline.jobs.first() {
        let found = format!("{job:?} stays in {:?}", job.client.phase(&world.newest));
        world.note(39, Err(found));
    }
    world.verdict()?;
    Ok(world)
}

fn version_of(spec: &TaskSpec) -> u64 {
    spec.container.labels["version"].parse().unwrap()
}

impl Job {
    fn spec(&self, name: &str) -> ServiceSpec {
        let program = match (name, self.kind) {
            (MIGRATION, Kind::MigrationFails) => Program::JobFails,
            (MIGRATION, _) => Program::JobSucceeds,
            ("worker", Kind::WorkerCrashes) => Program::Crashes,
            _ => Program::Works,
        };
        let mut spec = builders::service_spec(name, 1, builders::task_spec());
        program.install(&mut spec.task, false);
        spec.task
            .container
            .labels
            .insert("version".to_owned(), self.version.to_string());
        spec.task.container.stop_grace = Duration::from_secs(1);
        spec.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());

        if name != MIGRATION {
            spec.update.order = UpdateOrder::StartFirst;
            spec.update.failure_action = self.failure_action;
            if self.version >= START {
                spec.labels
                    .insert(BACKUP.label.to_owned(), "@yearly".to_owned());
            }
            return spec;
        }
        if self.kind == Kind::MigrationHasNoNode {
            spec.task.constraints = vec!["node.hostname==none".parse().unwrap()];
        }
        spec.mode = Mode::ReplicatedJob {
            total: 1,
            max_concurrent: 1,
        };
        spec.to_run_once()
    }

    fn begin(&self, state: &State, now: ClusterTime) -> Option<Vec<Change>> {
        if self.kind == Kind::Rollback {
            return self.client.roll_back(state, now);
        }
        if self.kind == Kind::Refresh {
            return self.client.refresh(state, "db", now);
        }
        let members = SERVICES
            .iter()
            .enumerate()
            .map(|(index, name)| ReleaseMember {
                name: (*name).to_owned(),
                depends_on: SERVICES[..index]
                    .iter()
                    .map(|name| (*name).to_owned())
                    .collect(),
                is_migration: *name == MIGRATION,
                completed: Vec::from_iter((index > 0).then_some(0)),
                ..Default::default()
            });
        Some(
            self.client
                .deploy(state, members.collect(), self.atomic, now),
        )
    }

    /// Fills `entry` with the job's next request, if it has one.
    pub(super) fn request(&self, state: &State, mut entry: Entry) -> Option<Entry> {
        let now = entry.time;
        let Some(phase) = self.client.phase(state) else {
            entry.changes = self.begin(state, now)?;
            return Some(entry);
        };
        if self.kind == Kind::Refresh {
            return None;
        }
        if self.is_cancelled && phase <= ReleasePhase::Applying {
            entry.changes.push(self.client.cancel(state, now)?);
        } else if let Some(submission) = self.submit(state, now) {
            entry.changes = submission;
        } else {
            entry.changes.push(self.client.renew(state, now)?);
        }
        Some(entry)
    }

    fn submit(&self, state: &State, now: ClusterTime) -> Option<Vec<Change>> {
        let retries = u32::from(self.version.is_multiple_of(2));
        self.client.submit(
            state,
            SERVICES.map(|name| self.spec(name)).into(),
            retries,
            now,
        )
    }
}

/// Checks that the application has the version of the newest migration only once that has succeeded.
fn check_order(state: &State, migration: &Service) -> Check {
    let version = version_of(&migration.spec.task);
    let is_reached = state
        .service_named("web")
        .is_some_and(|web| version_of(&web.spec.task) == version);
    let mut runs = state
        .tasks_of(migration.id)
        .filter(|task| task.template == migration.template);
    if is_reached
        && migration.revision > 1
        && !runs.any(|task| task.status.state == TaskState::Complete)
    {
        return Err(format!("web has version {version} before its migration"));
    }
    Ok(())
}

impl Pipeline {
    /// Only the first version has no backup schedule, and a rollback to it asks for no end of backups.
    fn check_schedule(&self, state: &State) -> Check {
        let has_schedule = state
            .service_named("web")
            .is_some_and(|web| web.spec.labels.contains_key(BACKUP.label));
        if self.results.contains_key(&ReleasePhase::Succeeded) && !has_schedule {
            return Err("web has lost its backup schedule".to_owned());
        }
        Ok(())
    }

    pub(super) fn check(&mut self, before: &State, after: &State) -> Check {
        let Some(migration) = after
            .service_named(MIGRATION)
            .filter(|_| !self.jobs.is_empty())
        else {
            return Ok(());
        };
        let mut unfinished = after
            .tasks_of(migration.id)
            .filter(|task| !task.status.state.ended());
        if after
            .tasks_of(migration.id)
            .any(|task| task.desired > TaskState::Running && !task.status.state.ended())
        {
            return Err("a migration is interrupted".to_owned());
        }
        let is_serving = |task: &Arc<skep_proto::task::Task>| {
            task.desired == TaskState::Running && task.status.state == TaskState::Running
        };
        if !after
            .service_named("web")
            .is_some_and(|web| after.tasks_of(web.id).any(is_serving))
        {
            return Err("web has no task".to_owned());
        }

        // A refresh repeats the migration of the version that runs.
        let is_refreshing = |job: &Job| {
            job.kind == Kind::Refresh && job.client.phase(after) > Some(ReleasePhase::Queued)
        };
        if !self.jobs.iter().any(is_refreshing) {
            check_order(after, migration)?;
        }
        let begins_refresh = |job: &Job| {
            is_refreshing(job) && job.client.phase(before) == Some(ReleasePhase::Queued)
        };
        if self.jobs.iter().any(begins_refresh) {
            let tasks = after
                .services()
                .flat_map(|service| after.tasks_of(service.id));
            self.before_refresh = tasks.map(|task| task.id).collect();
        }

        let has_ended = |job: &Job| job.client.phase(after) >= Some(ReleasePhase::Succeeded);
        let Some(job) = self
            .jobs
            .iter()
            .position(has_ended)
            .map(|index| self.jobs.remove(index))
        else {
            return Ok(());
        };
        if job.client.phase(before) == Some(ReleasePhase::Queued) {
            return Ok(());
        }
        if unfinished.next().is_some() || job.client.history(after).len() > 10 {
            return Err(format!(
                "{job:?} leaves a migration behind, or too long a history"
            ));
        }
        self.check_versions(&job, after)
    }

    /// Checks that the migration of the version in force has run since the refresh began, and that no task is older.
    fn check_refresh(&self, state: &State) -> Check {
        for service in state.services() {
            let is_migration = service.spec.name == MIGRATION;
            let wanted = if is_migration {
                TaskState::Complete
            } else {
                TaskState::Running
            };
            let mut tasks = state.tasks_of(service.id);
            let is_renewed = tasks.any(|task| {
                task.status.state == wanted
                    && !self.before_refresh.contains(&task.id)
                    && self.versions.last() == Some(&version_of(&service.templates[&task.template]))
            });
            if !is_renewed {
                let name = &service.spec.name;
                return Err(format!("a refresh succeeds without a new task of {name}"));
            }
        }
        Ok(())
    }

    fn check_versions(&mut self, job: &Job, state: &State) -> Check {
        let phase = job.client.phase(state).unwrap_or_default();
        *self.results.entry(phase).or_default() += 1;
        match (phase, job.kind) {
            (ReleasePhase::Succeeded, Kind::Rollback) => {
                self.versions.pop();
            }
            (ReleasePhase::Succeeded, Kind::Good) => self.versions.push(job.version),
            (ReleasePhase::Succeeded, Kind::Refresh) => self.check_refresh(state)?,
            (_, Kind::Refresh) => return Err(format!("{job:?} ends in {phase:?}")),
            (_, Kind::Good | Kind::Rollback) if job.killed_at == u64::MAX => {
                return Err(format!("{job:?} ends in {phase:?}"));
            }
            _ => {}
        }

        let mut found = BTreeSet::new();
        for service in state
            .services()
            .filter(|service| service.spec.name != MIGRATION)
        {
            let wanted = state
                .tasks_of(service.id)
                .filter(|task| task.desired <= TaskState::Running);
            found.extend(wanted.map(|task| version_of(&service.templates[&task.template])));
            found.insert(version_of(&service.spec.task));
        }
        if found.iter().eq(self.versions.last()) {
            return Ok(());
        }
        Err(format!(
            "{job:?} ends in {phase:?} with the versions {found:?}, after {:?}",
            self.versions
        ))
    }
}

impl World {
    fn new_job(&mut self, atomic: bool) -> Job {
        let kinds = [
            Kind::Good,
            Kind::Good,
            Kind::WorkerCrashes,
            Kind::WorkerCrashes,
            Kind::MigrationFails,
            Kind::MigrationHasNoNode,
        ];
        let client = ReleaseClient {
            stack: STACK,
            id: RequestId::new(self.rng.id()),
        };
        let rolls_back = self.pipeline.jobs.is_empty()
            && client.roll_back(&self.newest, ClusterTime::ZERO).is_some()
            && self.rng.in_thousand(500);
        Job {
            client,
            version: self.now,
            kind: if rolls_back {
                Kind::Rollback
            } else if client.id.bits().is_multiple_of(4) && self.pipeline.versions.len() > 1 {
                Kind::Refresh
            } else {
                kinds[self.rng.index(kinds.len())]
            },
            atomic,
            failure_action: [FailureAction::Auto, FailureAction::Rollback][self.rng.index(2)],
            killed_at: if self.rng.in_thousand(250) {
                self.now + self.rng.below(5000)
            } else {
                u64::MAX
            },
            is_cancelled: false,
        }
    }

    fn run_jobs(&mut self, is_busy: bool, atomic: bool) {
        if is_busy && self.pipeline.jobs.len() < 2 && self.rng.in_thousand(15) {
            let job = self.new_job(atomic);
            self.pipeline.jobs.push(job);
        }
        let has_all_managers = self.managers.values().all(|manager| manager.on);
        for manager in self.managers.values_mut() {
            if has_all_managers && manager.leads.is_some() && self.rng.in_thousand(4) {
                manager.lose_power(&mut self.rng);

                // As when its process is killed. A machine that waited for its timeout could be marked down, and lose its tasks.
                for machine in self.machines.values_mut() {
                    machine.connection = None;
                }
            } else if !manager.on && self.rng.in_thousand(30) {
                manager.start(self.now, |_| false);
            }
        }

        // The leader knows the time, so a job asks even if it may have nothing to say.
        let mut alive = Vec::new();
        for job in &self.pipeline.jobs {
            if self.now < job.killed_at || job.client.phase(&self.newest).is_none() {
                alive.push(*job);
            } else if job.killed_at.is_multiple_of(2) {
                alive.push(Job {
                    is_cancelled: true,
                    ..*job
                });
            }
        }
        if self.user.asked.is_none()
            && let Some(job) = self.rng.pick(&alive)
        {
            self.user.asked = Some(PendingCommand {
                request: RequestId::new(self.rng.id()),
                command: Command::Stack(*job),
                send_at: self.now,
            });
        }
    }
}
