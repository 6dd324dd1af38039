//! Applies the options that `service create` and `service update` share. Pure.

use anyhow::ensure;
use skep_proto::spec::{ContainerSpec, HealthCheck, HealthTest, ServiceSpec, Swap, TaskSpec};

use super::args::{
    CreateArgs, HealthArgs, PartitionArg, RolloutArgs, SharedContainerArgs, SharedPlacementArgs,
    SharedTaskArgs, UpdateArgs,
};
use crate::commands::image::args::OriginArgs;
use crate::commands::image::origin::policy;
use crate::commands::logs::args::LogDriverArgs;

/// The shared options of one command line.
pub(super) struct SharedOptions<'a> {
    placement: &'a SharedPlacementArgs,
    task: &'a SharedTaskArgs,
    container: &'a SharedContainerArgs,
    health: HealthArgs,
    origin: &'a OriginArgs,
    log: &'a LogDriverArgs,
    rollout: &'a RolloutArgs,
}

impl<'a> SharedOptions<'a> {
    pub(super) fn of_create(args: &'a CreateArgs) -> Self {
        Self {
            placement: &args.placement.shared,
            task: &args.shared,
            container: &args.container.shared,
            health: args.health.clone(),
            origin: &args.origin,
            log: &args.log,
            rollout: &args.rollout,
        }
    }

    pub(super) fn of_update(args: &'a UpdateArgs) -> Self {
        Self {
            placement: &args.placement.shared,
            task: &args.shared,
            container: &args.container.shared,
            health: args.container.health(),
            origin: &args.origin,
            log: &args.log,
            rollout: &args.rollout,
        }
    }

    /// Applies the options that are given, and leaves the other settings of `spec` unchanged.
    ///
    /// # Errors
    /// Fails if a log option is invalid, or `--no-healthcheck` is combined with a `--health` option.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        let args = self.placement;
        set_optional(&mut spec.lost_after, args.lost_after);
        set(&mut spec.autoscale, args.autoscale.map(|it| it.0));
        set(
            &mut spec.task.fenced,
            args.on_partition.map(|it| it == PartitionArg::Stop),
        );
        set(&mut spec.endpoint, args.endpoint_mode.map(Into::into));
        set_optional(&mut spec.task.max_per_node, args.replicas_max_per_node);
        self.rollout.fill(&mut spec.update, &mut spec.rollback);
        spec.task.log = self.log.driver(spec.task.log.take())?;
        self.apply_task(&mut spec.task);
        let container = &mut spec.task.container;
        set(
            &mut container.pull,
            self.origin.pull.map(|it| policy(Some(it))),
        );
        apply_container(self.container, container);
        let cgroup = &self.container.cgroup;
        cgroup.change().apply(&mut container.cgroup);
        let swap = cgroup
            .memory_swap
            .map(|it| (it != 0).then(|| Swap::from_number(it)));
        set(&mut container.cgroup.swap, swap);
        apply_health(&self.health, &mut container.health)
    }

    fn apply_task(&self, task: &mut TaskSpec) {
        let args = self.task;
        set_optional(&mut task.limits.nano_cpus, args.limit_cpu);
        set_optional(&mut task.limits.memory, args.limit_memory);
        set_optional(&mut task.limits.pids, args.limit_pids);
        set(&mut task.reservations.nano_cpus, args.reserve_cpu);
        set(&mut task.reservations.memory, args.reserve_memory);
        let restart = &mut task.restart;
        set(
            &mut restart.condition,
            args.restart_condition.map(Into::into),
        );
        set(&mut restart.delay, args.restart_delay);
        set(&mut restart.window, args.restart_window);
        set_optional(&mut restart.max_attempts, args.restart_max_attempts);
        set_optional(&mut task.container.hostname, args.hostname.clone());
    }
}

pub(crate) fn apply_container(args: &SharedContainerArgs, spec: &mut ContainerSpec) {
    set(&mut spec.entrypoint, args.entrypoint.clone().map(|it| it.0));
    set_optional(&mut spec.user, args.user.clone());
    set_optional(&mut spec.workdir, args.workdir.clone());
    set(&mut spec.oom_score_adj, args.oom_score_adj);
    set_optional(&mut spec.shm_size, args.shm_size);
    args.namespaces.apply(&mut spec.namespaces);
}

pub(crate) fn apply_health(
    args: &HealthArgs,
    health: &mut Option<HealthCheck>,
) -> anyhow::Result<()> {
    let had = health.clone().unwrap_or_default();
    let mut new = had.clone();
    // As in Docker, zero restores the image's value.
    set_optional(&mut new.interval, args.health_interval);
    set_optional(&mut new.timeout, args.health_timeout);
    set_optional(&mut new.retries, args.health_retries);
    set_optional(&mut new.start_period, args.health_start_period);
    set_optional(&mut new.start_interval, args.health_start_interval);
    if let Some(line) = &args.health_cmd {
        new.test = (!line.is_empty()).then(|| HealthTest::Shell(line.clone()));
    } else if had.test == Some(HealthTest::None) && new != had {
        new.test = None;
    }
    if args.no_healthcheck {
        ensure!(
            new == had,
            "--no-healthcheck cannot be combined with any --health option"
        );
        new = HealthCheck {
            test: Some(HealthTest::None),
            ..HealthCheck::default()
        };
    }
    *health = Some(new).filter(|check| *check != HealthCheck::default());
    Ok(())
}

fn set<T>(field: &mut T, given: Option<T>) {
    if let Some(value) = given {
        *field = value;
    }
}

/// As in Docker, `0` or `""` means the default.
fn set_optional<T: Default + PartialEq>(field: &mut Option<T>, given: Option<T>) {
    if let Some(value) = given {
        *field = Some(value).filter(|it| *it != T::default());
    }
}
