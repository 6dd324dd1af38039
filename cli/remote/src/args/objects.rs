//! The arguments that `ls`, `inspect` and `rm` have for every kind of object.

use clap::Args;

use crate::output::Format;
pub use crate::output::ListArgs;

/// Objects to show in full.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
    /// `json`, `table`, or a template such as `{{.Spec.Name}}`.
    #[arg(long, short, value_name = "FORMAT", default_value = "json")]
    pub format: Format,
    /// Print in a human-readable format.
    #[arg(long, conflicts_with = "format")]
    pub pretty: bool,
}

impl InspectArgs {
    /// Returns the requested output format.
    pub(crate) fn form(&self) -> Format {
        if self.pretty {
            Format::Table
        } else {
            self.format.clone()
        }
    }
}

/// Objects to remove.
#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
}

/// The options that `image prune` and `builder prune` share.
#[derive(Args, Debug)]
pub(crate) struct PruneOptions {
    /// Only images created, or cache last used, before a time: until=24h or until=2026-03-01T12:00:00Z.
    #[arg(long, value_name = "until=WHEN", value_parser = super::read::until)]
    pub filter: Option<u64>,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}

/// The flag that the `ps` commands of services, nodes and stacks share.
#[derive(Args, Debug)]
pub(crate) struct NamingArgs {
    /// Show the IDs of services and nodes instead of their names.
    #[arg(long)]
    pub(crate) no_resolve: bool,
}

/// Arguments of `skep system df`.
#[derive(Args, Debug)]
pub(crate) struct DfArgs {
    /// Show each image, container and volume.
    #[arg(long, short)]
    pub verbose: bool,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
}
