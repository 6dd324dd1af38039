//! Checks reported outcomes and rollback targets against what the containers did. It knows the settings and the programs,
//! and nothing of the planner.

use std::collections::BTreeSet;

use skep_proto::rollout::OutcomeState;
use skep_proto::spec::{RestartCondition, ServiceSpec};
use skep_proto::task::Slot;

use super::NODES;
use super::containers::{Container, Containers, Program};

pub(super) type Check = Result<(), String>;

pub(super) fn ensure(holds: bool, rule: &str) -> Check {
    if holds { Ok(()) } else { Err(rule.to_owned()) }
}

/// The containers and settings at one moment.
pub(super) struct Facts<'a> {
    pub(super) containers: &'a Containers,
    pub(super) spec: &'a ServiceSpec,
    pub(super) now: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quality {
    /// It runs, or exits with 0 where that is its job.
    Good,
    /// It never gets through the monitor time.
    Bad,
    /// It gets through and crashes then, or exits with 0 though it is a server.
    Doubtful,
}

impl Facts<'_> {
    fn wanted(&self) -> usize {
        use skep_proto::spec::Mode::{Global, GlobalJob, Replicated, ReplicatedJob};
        match self.spec.mode {
            Replicated { replicas: count } | ReplicatedJob { total: count, .. } => count as usize,
            Global | GlobalJob => usize::from(NODES),
        }
    }

    fn lacks_a_node(&self) -> bool {
        self.spec.task.max_per_node.is_some() && self.wanted() > usize::from(NODES)
    }

    pub(super) fn quality(&self, version: usize) -> Quality {
        let (restart, job) = (&self.spec.task.restart, self.spec.mode.is_job());
        let server = restart.condition == RestartCondition::Any && restart.delay.as_secs() <= 5;
        let early = |after: u64| u128::from(after) < self.spec.update.monitor.as_millis();
        match self.containers.programs[version] {
            Program::Exits(0, after) if server && !job && early(after) => Quality::Doubtful,
            Program::Runs | Program::Exits(0, _) => Quality::Good,
            Program::Exits(_, after) if !job && !early(after) => Quality::Doubtful,
            Program::Exits(..) | Program::NeverHealthy => Quality::Bad,
        }
    }

    /// Slots in which `version`, or any, has run for the monitor time and still runs, or has exited with 0.
    fn working(&self, version: Option<usize>) -> usize {
        let monitor = self.spec.update.monitor.min(self.spec.rollback.monitor);
        let works = |it: &&Container| {
            let stable = it.serves() && u128::from(self.now - it.started) >= monitor.as_millis();
            version.is_none_or(|version| version == it.version)
                && (stable && !self.spec.mode.is_job() || it.ended == Some(Some(0)))
        };
        let slots = self.containers.all.values().filter(works).map(|it| it.slot);
        slots.collect::<BTreeSet<Slot>>().len()
    }

    fn others_run(&self, version: usize) -> bool {
        let mut all = self.containers.all.values();
        all.any(|it| it.version != version && it.ended.is_none())
    }

    /// Whether `version` has taken over and works.
    pub(super) fn ran(&self, version: usize) -> bool {
        self.working(Some(version)) > 0 && !self.others_run(version)
    }

    pub(super) fn complete(&self, version: usize) -> bool {
        self.working(Some(version)) >= self.wanted()
    }

    /// The outcome of a request for `version`.
    pub(super) fn check_version(&self, version: usize, outcome: OutcomeState) -> Check {
        let good = self.quality(version) == Quality::Good;
        match outcome {
            OutcomeState::Succeeded => ensure(
                self.complete(version) && !self.others_run(version),
                "0 means that the version runs, or ran and succeeded",
            ),
            OutcomeState::Unschedulable => ensure(self.lacks_a_node(), "13 needs a lack of nodes"),
            OutcomeState::Failed | OutcomeState::Paused | OutcomeState::RolledBack => {
                ensure(!good, "a version that works does not fail")
            }
            _ => Err("nobody else sent a request".to_owned()),
        }
    }

    /// The outcome of a request for a number of tasks.
    pub(super) fn check_scale(&self, outcome: OutcomeState) -> Check {
        let troubled = |it: &Container| self.quality(it.version) != Quality::Good;
        match outcome {
            OutcomeState::Succeeded => ensure(
                self.working(None) >= self.wanted(),
                "0 means that so many tasks run, or ran and succeeded",
            ),
            OutcomeState::Unschedulable => ensure(self.lacks_a_node(), "13 needs a lack of nodes"),
            OutcomeState::Failed => ensure(
                self.containers.all.values().any(troubled),
                "scaling fails only with its tasks",
            ),
            _ => Err("a command reports its own request".to_owned()),
        }
    }
}

/// The versions that a rollback may return to.
#[derive(Clone, Default, Debug)]
pub(super) struct Targets {
    /// The last one that ran beyond doubt.
    pub(super) sure: Option<usize>,
    /// Later ones that may count as having run.
    doubtful: BTreeSet<usize>,
}

impl Targets {
    /// `version` is about to be replaced.
    pub(super) fn note(&mut self, facts: &Facts<'_>, version: usize) {
        match facts.quality(version) {
            Quality::Good if facts.ran(version) => {
                *self = Self {
                    sure: Some(version),
                    doubtful: BTreeSet::new(),
                };
            }
            Quality::Good | Quality::Doubtful => drop(self.doubtful.insert(version)),
            Quality::Bad => {}
        }
    }

    pub(super) fn check(&self, target: usize) -> Check {
        let fits = self.sure.is_none_or(|it| it == target) || self.doubtful.contains(&target);
        let rule =
            format!("a rollback goes to the last version that ran: {target} is not in {self:?}");
        ensure(fits, &rule)
    }
}
