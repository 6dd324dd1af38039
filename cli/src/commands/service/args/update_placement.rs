//! The placement flags of `skep service update`. Settings without a flag are unchanged.

use std::time::Duration;

use clap::Args;
use skep_proto::constraint::Key;

use super::placement::{EndpointArg, ModeArg};
use crate::args::read;

/// Changes to a service's placement options.
#[derive(Args, Debug, Default)]
pub struct UpdatePlacementArgs {
    /// Not supported: a service's mode cannot change.
    #[arg(long, value_enum, hide = true)]
    pub mode: Option<ModeArg>,
    /// Number of tasks of a replicated job that run at once; 0 is all.
    #[arg(long, value_name = "NUMBER")]
    pub max_concurrent: Option<u32>,
    /// Add a placement preference, such as spread=node.labels.zone.
    #[arg(long, value_name = "spread=KEY", value_parser = read::preference)]
    pub placement_pref_add: Vec<Key>,
    /// Remove a placement preference.
    #[arg(long, value_name = "spread=KEY", value_parser = read::preference)]
    pub placement_pref_rm: Vec<Key>,
    /// Maximum number of tasks per node; 0 is unlimited.
    #[arg(long, value_name = "NUMBER")]
    pub replicas_max_per_node: Option<u32>,
    /// Reserve a generic resource, such as gpu=2.
    #[arg(long, value_name = "KIND=AMOUNT", value_parser = read::reserved)]
    pub generic_resource_add: Vec<(String, u64)>,
    /// Remove a generic resource.
    #[arg(long, value_name = "KIND", value_parser = read::remove::name)]
    pub generic_resource_rm: Vec<String>,
    /// Replace tasks after their node has been silent for this long; 0s is the cluster's --down-after.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub lost_after: Option<Duration>,
    /// How clients find the service on its networks.
    #[arg(long, value_enum)]
    pub endpoint_mode: Option<EndpointArg>,
}
