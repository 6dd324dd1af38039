//! Arguments of `skep demo`.

use clap::Args;

/// Arguments of `skep demo`.
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Leave the cluster running afterwards.
    #[arg(long)]
    pub keep: bool,
}
