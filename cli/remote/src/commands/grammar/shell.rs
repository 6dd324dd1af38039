//! `skep completion` and `skep man`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// Arguments of `skep completion`.
#[derive(Args, Debug, Clone, Copy)]
#[command(after_help = "This shell: source <(skep completion bash)\n\
    Permanent:  skep completion bash > /usr/share/bash-completion/completions/skep\n\
    \x20           skep completion zsh > /usr/share/zsh/vendor-completions/_skep\n\
    \x20           skep completion fish > /usr/share/fish/vendor_completions.d/skep.fish")]
pub(crate) struct CompletionArgs {
    /// The shell.
    #[arg(value_enum)]
    pub shell: Shell,
}

/// A shell with completion support.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shell {
    /// GNU Bash, 4.4 or newer.
    Bash,
    /// The Z shell.
    Zsh,
    /// Fish.
    Fish,
}

/// Arguments of `skep man`.
#[derive(Args, Debug, Clone)]
pub(crate) struct ManArgs {
    /// Write the pages of all commands to this directory [default: print the page of skep itself].
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}
