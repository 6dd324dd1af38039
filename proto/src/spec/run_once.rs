//! Work that runs once: a migration, a pre-update job, or a user's command.

use super::{
    FailureAction, HealthCheck, HealthTest, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec,
};

impl TaskSpec {
    /// Lets a task run to its end, once. No health check stops it, and only a new request starts it again.
    pub fn run_once(&mut self) {
        self.container.health = Some(HealthCheck {
            test: Some(HealthTest::None),
            ..HealthCheck::default()
        });
        self.restart = RestartPolicy {
            condition: RestartCondition::None,
            ..RestartPolicy::default()
        };
    }
}

impl ServiceSpec {
    /// Returns the spec with [`TaskSpec::run_once`], and without an automatic rollback, which would run the previous
    /// version again.
    #[must_use]
    pub fn to_run_once(&self) -> Self {
        let mut spec = self.clone();
        spec.task.run_once();
        // The default pauses work that runs once.
        if spec.update.failure_action != FailureAction::Continue {
            spec.update.failure_action = FailureAction::Auto;
        }
        spec
    }

    /// Whether [`Self::to_run_once`] would change nothing.
    pub fn runs_once(&self) -> bool {
        self.task.restart.condition == RestartCondition::None && *self == self.to_run_once()
    }
}
