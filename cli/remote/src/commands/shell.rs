//! `skep completion` and `skep man`: completion scripts and manual pages, generated from the clap grammar.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap_complete::{generate, shells};

use crate::commands::complete::SUBCOMMAND;
use crate::commands::grammar;
use crate::commands::grammar::shell::{CompletionArgs, ManArgs, Shell};

/// The program name.
const NAME: &str = "skep";

/// Prints the completion script for a shell.
///
/// # Errors
/// Fails if the output cannot be written.
pub(crate) fn complete(args: CompletionArgs) -> anyhow::Result<ExitCode> {
    print(&script(args.shell))
}

/// Prints skep's manual page, or writes the pages of all commands.
///
/// # Errors
/// Fails if a page cannot be written.
pub(crate) fn manual(args: &ManArgs) -> anyhow::Result<ExitCode> {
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
    with_names(shell, &String::from_utf8_lossy(&script)).into_bytes()
}

/// Makes a generated script ask skep for the names of objects first.
fn with_names(shell: Shell, script: &str) -> String {
    const FUNCTION: &str = "_skep() {\n";
    let ask = match shell {
        // COMP_WORDS is also split at colons, which would break the address after -H.
        Shell::Bash => format!(
            r#"    local line="${{COMP_LINE:0:COMP_POINT}}" typed names
    read -ra typed <<<"$line"
    [[ "$line" == *" " ]] && typed+=("")
    names=$("$1" {SUBCOMMAND} "${{typed[@]:1}}" 2>/dev/null)
    if [[ -n "$names" ]]; then
        mapfile -t COMPREPLY <<<"$names"
        return 0
    fi
"#
        ),
        Shell::Zsh => format!(
            r#"    local -a names
    names=(${{(f)"$("${{words[1]}}" {SUBCOMMAND} "${{(@)words[2,CURRENT]}}" 2>/dev/null)"}})
    (( $#names )) && compadd -a names && return 0
"#
        ),
        Shell::Fish => {
            return format!(
                r#"{script}
function __fish_skep_names
    set -l typed (commandline -opc)
    set -l current (commandline -ct)
    set -e typed[1]
    skep {SUBCOMMAND} $typed "$current" 2>/dev/null
end
complete -c skep -f -n 'count (__fish_skep_names) >/dev/null' -a '(__fish_skep_names)'
"#
            );
        }
    };
    script.replacen(FUNCTION, &format!("{FUNCTION}{ask}"), 1)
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
