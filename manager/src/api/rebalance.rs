//! The commands that start a rebalance.

use skep_proto::ids::{NodeId, RequestId, ServiceId};
use skep_proto::service::TaskMove;
use skep_proto::wire::{self, WireId};
use tonic::Status;

use super::run_mode::RunMode;
use super::{Control, retry_on_conflict};
use crate::plan::rebalance::{self, NoMove, RebalanceScope};
use crate::rpc::resolve;
use crate::scaling;
use crate::scaling::calls::{Services, plan_rebalance, replicated_services};
use crate::state::{Answer, State};

impl Control {
    /// Rebalances the named services, or all of them.
    pub(super) async fn rebalance(
        &self,
        references: &[String],
        run: RunMode,
    ) -> Result<wire::RebalanceServicesAnswer, Status> {
        let state = self.read().await?;
        let (services, scope) = select(&state, references)?;
        let plan = plan_rebalance(&self.nodes, &state, services, scope).await?;

        if run == RunMode::Change {
            for (id, moves) in &plan.new {
                retry_on_conflict(|| self.start_rebalance(*id, moves)).await?;
            }
        }

        let moves = plan.running.values().chain(plan.new.values()).flatten();
        let skipped = plan
            .skipped
            .iter()
            .map(|(service, reason)| wire::SkippedService {
                name: service.spec.name.clone(),
                reason: reason.clone(),
            });
        Ok(wire::RebalanceServicesAnswer {
            moves: moves
                .filter_map(|planned| describe(&state, planned))
                .collect(),
            skipped: skipped.collect(),
        })
    }

    /// Starts to move one task of a service off a node. Returns the reason if that is never possible.
    pub(super) async fn move_off(
        &self,
        service: &str,
        node: &str,
    ) -> Result<Option<String>, Status> {
        let state = self.read().await?;
        let service = resolve::service(&state, service)?;
        let node = resolve::node(&state, node)?;
        // The request may have been repeated.
        if service.rebalance.is_some() {
            return Ok(None);
        }

        let planned = match rebalance::move_off(&state, &service, &node) {
            // Only a turn moves a task while an update is paused.
            Ok(_) if service.unfinished().is_some() => {
                return Err(Status::failed_precondition("an update is not finished"));
            }
            Ok(planned) => planned,
            Err(NoMove::Never(reason)) => return Ok(Some(reason.to_owned())),
            Err(NoMove::NotNow(reason)) => return Err(Status::failed_precondition(reason)),
        };
        let reference = service.id.to_string();
        let volumes = self.nodes.relay().anonymous_targets(&reference).await?;
        if let Some(path) = volumes.first() {
            return Ok(Some(format!("its image has a volume at {path}")));
        }

        let change = rebalance::start(&service, vec![planned], self.store.now());
        let request = RequestId::new(rand::random());
        self.commit(request, Answer::Service(service.id), vec![change])
            .await?;
        Ok(None)
    }

    async fn start_rebalance(&self, id: ServiceId, moves: &[TaskMove]) -> Result<(), Status> {
        let state = self.read().await?;
        if let Some(change) = scaling::start_rebalance(&state, id, moves, self.store.now()) {
            let request = RequestId::new(rand::random());
            self.commit(request, Answer::Service(id), vec![change])
                .await?;
        }
        Ok(())
    }
}

fn select(state: &State, references: &[String]) -> Result<(Services, RebalanceScope), Status> {
    if references.is_empty() {
        return Ok((replicated_services(state), RebalanceScope::Nodes));
    }
    let mut named = Services::new();
    for reference in references {
        let service = resolve::service(state, reference)?;
        named.insert(service.id, service);
    }
    Ok((named, RebalanceScope::Services))
}

fn describe(state: &State, planned: &TaskMove) -> Option<wire::PlannedMove> {
    let task = state.task(planned.task)?;
    let host = |id: NodeId| Some(state.node(id)?.description.hostname.clone());
    Some(wire::PlannedMove {
        service: task.service.to_bytes(),
        task: task.id.to_bytes(),
        name: format!("{}.{}", state.service(task.service)?.spec.name, task.slot),
        from: host(task.node?)?,
        to: host(planned.to)?,
    })
}
