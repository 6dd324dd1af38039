//! Parses a command line whose boolean flags may have a value, as in Docker: `--detach=false`, `-d=false`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::{CommandLine, command_index};

/// Parses `words`, starting with the program name. Rewrites the flags with a value that clap rejects, until it accepts the
/// words or finds another error.
pub(crate) fn parse(mut words: Vec<OsString>) -> Result<CommandLine, clap::Error> {
    if let Some(at) = image_import(&words) {
        words.insert(at, "image".into());
    }
    loop {
        let error = match super::parse(&words) {
            Ok(cli) => return Ok(cli),
            Err(error) => error,
        };
        let Some((at, plain)) = flag_with_value(&error, &words) else {
            return Err(error);
        };
        let rest = words.split_off(at + 1);
        let word = words.pop().unwrap_or_default();
        // The last one counts: `--rm --rm=false`.
        let name = word.to_str().and_then(|it| it.split('=').next());
        words.retain(|earlier| earlier.to_str() != name);
        words.extend(plain.into_iter().chain(rest));
    }
}

/// Returns the index of the command `import` if it is Docker's, of an image, and not `import swarm`.
fn image_import(words: &[OsString]) -> Option<usize> {
    let at = command_index(words)?;
    let is_own = matches!(
        words.get(at + 1)?.to_str(),
        Some("swarm" | "help" | "-h" | "--help")
    );
    (words[at] == "import" && !is_own).then_some(at)
}

/// Returns the index of the boolean flag that clap rejected for having a value, and its equivalent without one (`None`
/// for `false`).
fn flag_with_value(error: &clap::Error, words: &[OsString]) -> Option<(usize, Option<OsString>)> {
    let at = match error.kind() {
        ErrorKind::TooManyValues => {
            let name = error_context(error, ContextKind::InvalidArg)?;
            let value = error_context(error, ContextKind::InvalidValue)?;
            let whole = OsString::from(format!("{name}={value}"));
            words.iter().position(|word| *word == whole)?
        }
        ErrorKind::UnknownArgument => short(error, words)?,
        _ => return None,
    };
    let (switches, value) = words.get(at)?.to_str()?.split_once('=')?;
    let plain = match value {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => switches,
        "false" | "False" | "FALSE" | "f" | "F" | "0" if switches.starts_with("--") => "",
        // The value applies to the last flag: `-qd=false` means `-q`.
        "false" | "False" | "FALSE" | "f" | "F" | "0" => switches.get(..switches.len() - 1)?,
        _ => return None,
    };
    let plain = Some(plain).filter(|plain| !["", "-"].contains(plain));
    Some((at, plain.map(OsString::from)))
}

/// Returns the index of the short flag that clap rejected for having a value. For `-d=false`, the error names only
/// `-=`.
fn short(error: &clap::Error, words: &[OsString]) -> Option<usize> {
    let names_the_sign =
        |error: &clap::Error| error_context(error, ContextKind::InvalidArg) == Some("-=");
    if !names_the_sign(error) {
        return None;
    }
    let is_short = |word: &OsString| {
        let word = word.to_str().and_then(|word| word.strip_prefix('-'));
        word.is_some_and(|word| !word.starts_with(['-', '=']) && word.contains('='))
    };
    // Other words may look the same, such as `-e=1`. The rejected one ends the shortest prefix that fails to parse.
    let mut places = (0..words.len()).filter(|at| is_short(&words[*at]));
    places.find(|at| {
        let read = super::parse(&words[..=*at]);
        read.is_err_and(|error| names_the_sign(&error))
    })
}

fn error_context(error: &clap::Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::grammar::RootCommand;
    use crate::commands::service::args::ServiceCommand;

    /// Whether `skep service scale` is to wait, and to be quiet.
    fn typed(options: &str) -> Result<(bool, bool), clap::Error> {
        let line = format!("skep service scale {options} web=2");
        let words = line.split_whitespace().map(OsString::from);
        match parse(words.collect())?.command {
            RootCommand::Service(ServiceCommand::Scale(args)) => {
                Ok((!args.wait.detach, args.wait.quiet))
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn switches_may_say_true_or_false() {
        for (options, expected) in [
            ("", (true, false)),
            ("--detach", (false, false)),
            ("--detach=true", (false, false)),
            ("--detach=false", (true, false)),
            ("--detach=0 --quiet=1", (true, true)),
            ("--detach --detach=false -q -q", (true, true)),
            ("-d=true", (false, false)),
            ("-d=false", (true, false)),
            ("-d=0 -q=1", (true, true)),
            ("-qd=false", (true, true)),
        ] {
            assert_eq!(typed(options).unwrap(), expected, "{options}");
        }
    }

    #[test]
    fn a_non_boolean_value_is_refused_as_typed() {
        let error = typed("--detach=maybe").unwrap_err().to_string();
        assert!(error.contains("maybe"), "{error}");
        assert!(typed("--timeout=true").is_err());
        assert!(typed("-d=maybe").is_err());
        assert!(typed("-=false").is_err());
    }

    #[test]
    fn switch_lookalikes_are_left_unchanged() {
        let line = "skep service create -l=true -d=false -e=0 app -d=true";
        let read = parse(line.split(' ').map(OsString::from).collect());
        let RootCommand::Service(ServiceCommand::Create(args)) = read.unwrap().command else {
            panic!("another command")
        };
        assert!(!args.wait.detach);
        assert_eq!(args.label, ["true"]);
        assert_eq!(args.env, ["0"]);
        assert_eq!(args.args(), ["-d=true"]);
    }
}
