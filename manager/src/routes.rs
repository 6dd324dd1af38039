//! Routes: the tables of the proxies, certificates and public DNS. `plan::routes` has what the planner needs to know of them.

use std::sync::Arc;

use skep_proto::node::Node;

use crate::state::State;

pub(crate) mod calls;
pub mod certificates;
mod decide;
pub(crate) mod migration;
pub(crate) mod pem;
mod readiness;
#[cfg(test)]
mod tests;
mod visitors;

pub(crate) use crate::plan::routes::proxies::proxy_nodes;
pub(crate) use crate::plan::routes::sites::withdrawal_warnings;
pub use crate::plan::routes::{
    Backend, ProxyReport, ProxyReports, Served, backends, sampled_tasks, served,
};
pub(crate) use crate::plan::routes::{
    Backends, check_ports, check_service, is_routed, runs_proxy, warnings,
};
pub use crate::state::routes::Settings;
pub(crate) use decide::{Memory, decide};
pub(crate) use readiness::{RouteIndex, readiness};

/// The nodes that may have a proxy and can be called.
pub(super) fn synced_nodes(state: &State) -> impl Iterator<Item = &Arc<Node>> {
    state.nodes().filter(|node| !state.is_down(node.id))
}
