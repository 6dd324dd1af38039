//! Runs the health checks of a standalone container. As in Docker, the result is only shown.

use skep_proto::ids::TaskId;
use skep_proto::time::WallTime;

use super::{Entry, StandaloneRunner, create};
use crate::containers::health::log::Condition;
use crate::containers::health::run::{MAX_OUTPUT, outcome, plan, test};
use crate::containers::health::{Health, PriorHealth};
use crate::containers::record::Record;
use crate::node::clock::Clock;

impl StandaloneRunner {
    /// Forgets the checks of earlier runs. A client that has started a container with a check must see a status at once.
    pub(super) async fn reset_health(&self, id: TaskId, record: &Record) {
        self.shared.healths.forget(id);
        let request = create::request(id, &record.name, &record.spec);
        if self.exec.health_check(&request).await.is_some() {
            self.shared.healths.record(id, Condition::Starting, 0, None);
        }
    }

    /// Checks a running container for as long as this is polled; returns at once if it has no check.
    pub(super) async fn check_health(&self, entry: &Entry) {
        let (id, record, healths) = (entry.id, entry.record(), &self.shared.healths);
        let request = create::request(id, &record.name, &record.spec);
        let Some(check) = self.exec.health_check(&request).await else {
            return;
        };
        let (clock, plan, timeout) = (Clock::new(), plan(&check), check.timeout);
        let mut health = Health::begin(check, clock.now(), PriorHealth::Nothing);
        healths.record(id, Condition::Starting, 0, None);
        let mut shown = Condition::Starting;
        loop {
            tokio::time::sleep(clock.until(health.next())).await;
            let began = WallTime::now();
            let ran = self.exec.run(id, &plan, timeout, MAX_OUTPUT).await;
            if self.exec.is_paused(id).await {
                health.pass_over(clock.now());
                continue;
            }
            let result = test(began, &ran);
            let condition = match health.record(outcome(ran, timeout), clock.now()) {
                Some(_) => Condition::Unhealthy,
                None if health.is_well() => Condition::Healthy,
                None => Condition::Starting,
            };
            healths.record(id, condition, health.failures(), Some(result));
            match (
                std::mem::replace(&mut shown, condition) == condition,
                condition,
            ) {
                (true, _) | (_, Condition::Starting) => {}
                (_, Condition::Healthy) => self.shared.publish(entry, "health_status: healthy"),
                (_, Condition::Unhealthy) => self.shared.publish(entry, "health_status: unhealthy"),
            }
        }
    }
}
