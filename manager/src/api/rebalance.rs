//! The commands that start a rebalance.

use skep_proto::ids::{NodeId, RequestId, ServiceId};
use skep_proto::service::TaskMove;
use skep_proto::wire::{self, WireId};
use tonic::Status;

use super::run_mode::RunMode;
use super::{Control, retry_on_conflict};
use crate::plan::rebalance::RebalanceScope;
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
