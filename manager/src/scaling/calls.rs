//! The calls that measure tasks, and that find out which of them can be moved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::StreamExt;
use skep_proto::ids::ServiceId;
use skep_proto::service::{Service, TaskMove};
use tokio::sync::Mutex;
use tonic::Status;

use crate::decision::Output;
use crate::plan::rebalance::{self, RebalanceScope};
use crate::raft_store::RaftStore;
use crate::state::State;
use crate::streams::{CpuSampler, NodeChannels};

/// Services whose containers are inspected at once.
const CONCURRENT_INSPECTIONS: usize = 16;

const UNREACHABLE: &str = "the tasks are not spread evenly, but the nodes that they would move between cannot reach \
                           each other; see: skep network doctor";

type Moves = BTreeMap<ServiceId, Vec<TaskMove>>;

pub(crate) type Services = BTreeMap<ServiceId, Arc<Service>>;

pub(crate) struct ScalingCalls {
    store: RaftStore,
    nodes: NodeChannels,
    sampler: Mutex<CpuSampler>,
}

impl ScalingCalls {
    pub(crate) fn new(store: RaftStore, nodes: NodeChannels) -> Self {
        let sampler = Mutex::default();
        Self {
            store,
            nodes,
            sampler,
        }
    }

    pub(crate) async fn sample_cpu(&self) -> Result<Output, Status> {
        let mut sampler = self.sampler.lock().await;
        let usage = sampler
            .sample(self.nodes.relay(), &self.store.stale())
            .await;
        Ok(Output::CpuUsage(usage))
    }

    pub(crate) async fn plan_rebalance(&self) -> Result<Output, Status> {
        let state = self.store.stale();
        let services = replicated_services(&state);
        let plan = plan_rebalance(&self.nodes, &state, services, RebalanceScope::Nodes).await?;
        Ok(Output::TaskMoves(plan.new))
    }

    /// It never fails, because a scale-down waits for it.
    pub(crate) async fn find_image_volumes(&self, service: ServiceId) -> Result<Output, Status> {
        let unmovable = with_image_volumes(&self.nodes, vec![service]).await;
        Ok(Output::ImageVolumes(!unmovable.is_empty()))
    }
}

/// The moves that spread some services evenly.
#[derive(Default)]
pub(crate) struct RebalancePlan {
    pub(crate) new: Moves,
    /// Those of the rebalances that are under way.
    pub(crate) running: Moves,
    /// The services that cannot be rebalanced, with the reason.
    pub(crate) skipped: Vec<(Arc<Service>, String)>,
}

pub(crate) fn replicated_services(state: &State) -> Services {
    let replicated = state
        .services()
        .filter(|service| service.removed.is_none() && service.spec.mode.replicas().is_some());
    replicated
        .map(|service| (service.id, service.clone()))
        .collect()
}

pub(crate) async fn plan_rebalance(
    nodes: &NodeChannels,
    state: &State,
    mut services: Services,
    scope: RebalanceScope,
) -> Result<RebalancePlan, Status> {
    let mut found = RebalancePlan::default();
    services.retain(|id, service| {
        if let Some(reason) = rebalance::obstacle(service) {
            found.skipped.push((service.clone(), reason.to_owned()));
            return false;
        }
        let moves = service
            .rebalance
            .iter()
            .flat_map(|old| old.active.iter().chain(&old.waiting));
        found.running.insert(*id, moves.copied().collect());
        service.rebalance.is_none()
    });

    // Only a node knows the volumes of an image, so each service that would move is inspected first.
    let mut inspected = BTreeSet::new();
    loop {
        found.new = plan(state, &services, scope, rebalance::moves).await?;
        let unknown = found.new.keys().copied().filter(|id| inspected.insert(*id));
        let unmovable = with_image_volumes(nodes, unknown.collect()).await;
        if unmovable.is_empty() {
            break;
        }
        for (id, reason) in unmovable {
            found
                .skipped
                .extend(services.remove(&id).map(|service| (service, reason)));
        }
    }

    if found.new.is_empty() && found.running.values().all(Vec::is_empty) {
        let blocked = plan(state, &services, scope, rebalance::blocked).await?;
        if !blocked.is_empty() {
            return Err(Status::failed_precondition(UNREACHABLE));
        }
    }
    Ok(found)
}

/// Returns those of `services` whose tasks may have data in a volume that their image declares, with the reason.
async fn with_image_volumes(
    nodes: &NodeChannels,
    services: Vec<ServiceId>,
) -> Vec<(ServiceId, String)> {
    let inspect = |id: ServiceId| async move {
        let targets = async { nodes.relay().anonymous_targets(&id.to_string()).await };
        match targets.await {
            Ok(paths) => Some((id, format!("its image has a volume at {}", paths.first()?))),
            Err(status) => Some((id, status.message().to_owned())),
        }
    };
    let found = futures_util::stream::iter(services)
        .map(inspect)
        .buffered(CONCURRENT_INSPECTIONS);
    found.filter_map(std::future::ready).collect().await
}

/// Plans on a blocking thread: the cost grows with services times nodes.
async fn plan<T: Send + 'static>(
    state: &State,
    services: &Services,
    scope: RebalanceScope,
    planner: fn(&State, &[&Service], RebalanceScope) -> T,
) -> Result<T, Status> {
    let (state, services) = (state.clone(), services.clone());
    let planned = tokio::task::spawn_blocking(move || {
        let services: Vec<&Service> = services.values().map(AsRef::as_ref).collect();
        planner(&state, &services, scope)
    });
    planned
        .await
        .map_err(|error| Status::internal(format!("cannot plan the rebalance: {error}")))
}
