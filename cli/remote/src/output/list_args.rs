//! The flags of all list commands.

use clap::Args;

use super::format::Format;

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
