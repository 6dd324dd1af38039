//! The placement flags of `skep service update`. Settings without a flag are unchanged.

use clap::Args;
use skep_proto::constraint::Key;

use super::placement::ModeArg;
use super::shared::SharedPlacementArgs;
use crate::args::read;

/// Changes to a service's placement options.
#[derive(Args, Debug, Default)]
pub(crate) struct UpdatePlacementArgs {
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
    /// Reserve a generic resource, such as gpu=2.
    #[arg(long, value_name = "KIND=AMOUNT", value_parser = read::reserved)]
    pub generic_resource_add: Vec<(String, u64)>,
    /// Remove a generic resource.
    #[arg(long, value_name = "KIND", value_parser = read::remove::name)]
    pub generic_resource_rm: Vec<String>,
    /// The options that create and update share.
    #[command(flatten)]
    pub shared: SharedPlacementArgs,
}
