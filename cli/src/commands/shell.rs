//! `skep completion` and `skep man`: completion scripts and manual pages, generated from the clap grammar.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap_complete::{generate, shells};

use crate::commands::grammar;
use crate::commands::grammar::shell::{CompletionArgs, ManArgs, Shell};

/// The program name.
const NAME: &str = "skep";

/// Prints the completion script for a shell.
///
/// # Errors
/// Fails if the output cannot be written.
pub fn complete(args: CompletionArgs) -> anyhow::Result<ExitCode> {
    print(&script(args.shell))
}

/// Prints skep's manual page, or writes the pages of all commands.
///
/// # Errors
/// Fails if a page cannot be written.
pub fn manual(args: &ManArgs) -> anyhow::Result<ExitCode> {
    let Some(directory) = &args.dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(grammar::command())
            .render(&mut page)
            .context("cannot write the manual page")?;
        return print(&page);
    };
    pages(directory)?;
    Ok(ExitCode::SUCCESS)
}

fn script(shell: Shell) -> Vec<u8> {
    let mut command = grammar::command();
    let mut script = Vec::new();
    match shell {
        Shell::Bash => generate(shells::Bash, &mut command, NAME, &mut script),
        Shell::Zsh => generate(shells::Zsh, &mut command, NAME, &mut script),
        Shell::Fish => generate(shells::Fish, &mut command, NAME, &mut script),
    }
    script
}

/// Writes `skep.1`, `skep-service.1`, `skep-service-update.1` and so on.
fn pages(directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    clap_mangen::generate_to(grammar::command(), directory)
        .with_context(|| format!("cannot write manual pages into {}", directory.display()))
}

/// Writes to standard output, ignoring a broken pipe.
fn print(text: &[u8]) -> anyhow::Result<ExitCode> {
    match io::stdout().lock().write_all(text) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(ExitCode::SUCCESS),
    }
}

#[cfg(test)]
#[path = "shell_tests.rs"]
mod tests;
