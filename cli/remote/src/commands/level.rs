//! Refuses what the cluster's level lacks, where a leader of the previous release would accept it without effect.

use skep_client::rpc;
use skep_proto::level::Feature;
use skep_proto::option::{STANDBY, STANDBY_FAILOVER};
use skep_proto::spec::ServiceSpec;

use super::client::Client;

pub(super) async fn require(client: &Client, feature: Feature) -> anyhow::Result<()> {
    let cluster = client.query(rpc::GET_CLUSTER).await?;
    Ok(feature.check(cluster.feature_level)?)
}

/// Checks the options that `new` adds to `old`.
pub(super) async fn check_service(
    client: &Client,
    new: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> anyhow::Result<()> {
    let is_added = |label| {
        new.labels.contains_key(label) && old.is_none_or(|old| !old.labels.contains_key(label))
    };
    if is_added(STANDBY.label) || is_added(STANDBY_FAILOVER.label) {
        require(client, Feature::Standby).await?;
    }
    Ok(())
}
