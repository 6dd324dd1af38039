//! This node's part in `skep network doctor`.

use std::sync::Weak;

use skep_netd::{LinuxKernel, NetError, Netd, ProbePlan, firewall};
use skep_proto::error::with_causes;
use skep_proto::ids::NodeId;
use skep_proto::wire::{self, WireError, WireId};
use tonic::Status;

/// Runs the phases of network diagnoses. An open connection must not keep a stopped worker's ports bound, so the
/// reference is weak.
#[derive(Clone, Debug)]
pub(crate) struct Diagnosis(pub(crate) Weak<Netd<LinuxKernel>>);

impl Diagnosis {
    pub(super) async fn run(
        &self,
        me: NodeId,
        request: wire::DiagnoseNetworkRequest,
    ) -> Result<wire::DiagnoseNetworkAnswer, Status> {
        let failed = |error: NetError| Status::failed_precondition(with_causes(&error));
        let netd = self
            .0
            .upgrade()
            .ok_or_else(|| Status::unavailable("this node is stopping"))?;
        let mut response = wire::DiagnoseNetworkAnswer::default();
        match request.phase() {
            wire::DiagnosisPhase::Listen => {
                let plan =
                    plan(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
                netd.listen_for_probes(me, &plan).await.map_err(failed)?;
            }
            wire::DiagnosisPhase::Send => netd.send_probes(request.run).await.map_err(failed)?,
            wire::DiagnosisPhase::Collect => {
                let results = netd.collect_probes(request.run).await.map_err(failed)?;
                response.sent = results.sent;
                response.wireguard_blocked = results
                    .wireguard_blocked
                    .into_iter()
                    .map(u32::from)
                    .collect();
                response.unreachable = results.unreachable.iter().map(|id| id.to_bytes()).collect();
                response.received = results
                    .received
                    .into_iter()
                    .map(|(node, size)| (node.into(), size))
                    .collect();
                let fix = "undo the change that causes this; the daemon keeps trying to repair it";
                let fault = results.fault.map(|cause| (cause, fix.to_owned()));
                let problems = fault.into_iter().chain(blocked_forwarding().await);
                response.problems = problems
                    .map(|(cause, fix)| wire::NetworkProblem { cause, fix })
                    .collect();
            }
            wire::DiagnosisPhase::Unspecified => {
                return Err(Status::invalid_argument("phase: the field is missing"));
            }
        }
        Ok(response)
    }
}

fn plan(request: wire::DiagnoseNetworkRequest) -> Result<ProbePlan, WireError> {
    Ok(ProbePlan {
        run: request.run,
        nodes: wire::list(request.nodes, "nodes")?,
        port: wire::network_port(request.data_path_port, "data_path_port")?,
        mtu: wire::number::<_, u16>(request.mtu, "mtu")?.into(),
    })
}

async fn blocked_forwarding() -> Option<(String, String)> {
    match skep_runtime::blocking::spawn(|| firewall::read(&[]))
        .await
        .ok()?
    {
        Ok(rules) => firewall::blocked_forwarding(&rules),
        Err(error) => Some((
            format!("cannot read the nftables rules: {error}"),
            "check with: nft list ruleset".to_owned(),
        )),
    }
}
