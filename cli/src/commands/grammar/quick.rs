//! Parses `run` and `build` by themselves. Building the grammar of all commands takes 5 ms, an eighth of either.

use std::env::VarError;
use std::ffi::OsString;

use clap::Args;

use super::short::ShortForm;
use super::{Cli, Command};
use crate::commands::standalone::args::StandaloneCommand;

/// Returns `None` for anything else, including help and errors, which need the whole grammar.
pub(super) fn read(words: &[OsString]) -> Option<Cli> {
    let words = words.get(1..)?;
    // The released arguments accept `apparmor=unconfined`, but cannot hold it.
    if words
        .iter()
        .any(|it| it.as_encoded_bytes().starts_with(b"--security-opt"))
    {
        return None;
    }
    let command = match words.first()?.to_str()? {
        "run" => Command::Short(ShortForm::Standalone(StandaloneCommand::Run(parse(words)?))),
        "build" => Command::Build(parse(words)?),
        _ => return None,
    };
    let host = match std::env::var("SKEP_HOST") {
        Err(VarError::NotPresent) => None,
        value => Some(value.ok()?),
    };
    Some(Cli {
        host,
        context: None,
        command,
    })
}

fn parse<T: Args>(words: &[OsString]) -> Option<T> {
    let matches = T::augment_args(clap::Command::new("skep")).try_get_matches_from(words);
    T::from_arg_matches_mut(&mut matches.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn the_result_is_that_of_the_whole_grammar() {
        for (line, is_read) in [
            ("skep run --rm -h box -e A=1 alpine sh -c true --help", true),
            ("skep build -t app --no-cache .", true),
            ("skep run --security-opt apparmor=unconfined alpine", false),
            ("skep run --help", false),
            ("skep build", false),
            ("skep --context other run alpine", false),
        ] {
            let words = Vec::from_iter(line.split(' ').map(OsString::from));
            let whole = is_read.then(|| Cli::try_parse_from(&words).unwrap());
            assert_eq!(format!("{:?}", read(&words)), format!("{whole:?}"));
        }
    }
}
