//! The arguments that `ls`, `inspect` and `rm` have for every kind of object.

use clap::Args;

use crate::output::Format;

/// How to print a list.
#[derive(Args, Debug, Clone)]
pub struct ListArgs {
    /// `table`, `json` (one object per line), `array` (one JSON array with untruncated values), a template such as
    /// `{{.Name}}`, or `table {{.ID}}\t{{.Name}}`.
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: Format,
    /// Filter, as in name=web or label=tier=front. Values of one key are alternatives; all keys must match.
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Print only IDs.
    #[arg(long, short, conflicts_with = "format")]
    pub quiet: bool,
    /// Do not truncate output.
    #[arg(long)]
    pub no_trunc: bool,
}

/// Objects to show in full.
#[derive(Args, Debug)]
pub struct InspectArgs {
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
    pub fn form(&self) -> Format {
        if self.pretty {
            Format::Table
        } else {
            self.format.clone()
        }
    }
}

/// Objects to remove.
#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
}
