//! The firewalls of the nodes: what a deploy is told about them, and the request that applies them to all ports.

use skep_proto::ids::RequestId;
use skep_proto::level::Feature;
use skep_proto::spec::ServiceSpec;
use tonic::Status;

use super::{Control, require};
use crate::plan::firewall;
use crate::state::{Answer, Change};

impl Control {
    /// Names the ports of a stored service that a firewall blocks.
    pub(super) fn blocked_ports(&self, spec: &ServiceSpec) -> Vec<String> {
        let resolved = self.live.proxies().dns_report().resolved;
        firewall::warnings(&self.store.stale(), &self.live.firewalls(), &resolved, spec)
    }

    /// It may be repeated, so it leaves the ID of its request to the other settings.
    pub(super) async fn filter_all_ports(&self) -> Result<(), Status> {
        let state = self.read().await?;
        self.cluster(&state)?;
        require(&state, Feature::HostFirewall)?;

        let request = RequestId::new(rand::random());
        let changes = vec![Change::FilterAllPorts];
        self.commit(request, Answer::Done, changes).await.map(drop)
    }
}
