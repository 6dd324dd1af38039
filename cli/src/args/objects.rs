//! The arguments that `ls`, `inspect` and `rm` have for every kind of object.

use clap::Args;

use crate::output::Format;
pub use crate::output::ListArgs;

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
