//! Parses a Dockerfile into stages and instructions. Variables are not expanded yet. Pure.

mod lines;
#[cfg(test)]
mod tests;

use parse_dockerfile as syntax;
use skep_proto::limits::BUILD_STAGES;

use crate::error::LineError;
use crate::text;
pub use lines::Heredoc;
use lines::Line;

const HIDDEN_SPACE: &str = "\x01";

/// The names and values of an instruction's flags, or why they cannot be used. That fails only a build that needs its stage.
type Flags = Result<Vec<(String, String)>, String>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dockerfile {
    /// The `ARG` instructions before the first stage.
    pub args: Vec<Instruction>,
    /// At least one.
    pub stages: Vec<Stage>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stage {
    pub from: Instruction,
    pub base: Base,
    pub instructions: Vec<Instruction>,
}

/// The arguments of `FROM`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Base {
    pub image: String,
    /// The name of the stage, in lower case.
    pub name: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Instruction {
    pub line: usize,
    /// As it is written, on one line and without heredocs.
    pub text: String,
    pub escape: char,
    flags: Flags,
    pub kind: Kind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    From(Base),
    Arg(String),
    Env(String),
    Label(String),
    Maintainer(String),
    User(String),
    Workdir(String),
    StopSignal(String),
    Expose(Vec<String>),
    Volume(Vec<String>),
    Shell(Vec<String>),
    Cmd(Command),
    Entrypoint(Command),
    /// `None` is `HEALTHCHECK NONE`.
    Healthcheck(Option<Command>),
    Onbuild(String),
    Run(Command),
    /// A `RUN` whose whole command is a heredoc that starts with `#!`.
    Script(String),
    Copy {
        is_add: bool,
        sources: Vec<Source>,
        destination: String,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    Exec(Vec<String>),
    Shell(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    Path(String),
    Heredoc(Heredoc),
}

impl Instruction {
    /// Fails if a flag is unsupported or malformed.
    pub fn check_flags(&self) -> Result<(), String> {
        self.flags.as_ref().map(drop).map_err(String::clone)
    }

    /// Returns the values of a flag.
    pub fn flag<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let named = self
            .flags
            .iter()
            .flatten()
            .filter(move |(known, _)| known == name);
        named.map(|(_, value)| value.as_str())
    }
}

pub fn parse(bytes: &[u8]) -> Result<Dockerfile, LineError> {
    let text = text::decode(bytes)?;
    let escape = directives(&text)?;
    let (mut args, mut stages) = (Vec::new(), Vec::<Stage>::new());
    for line in lines::cut(&text, escape)? {
        let fault = |reason: String| LineError::new(line.number, reason);
        let instruction = instruction(&line, escape).map_err(fault)?;
        if let Kind::From(base) = &instruction.kind {
            check_stage(base, &stages).map_err(fault)?;
            stages.push(Stage {
                base: base.clone(),
                from: instruction,
                instructions: Vec::new(),
            });
        } else if let Some(stage) = stages.last_mut() {
            stage.instructions.push(instruction);
        } else if matches!(instruction.kind, Kind::Arg(_)) {
            args.push(instruction);
        } else {
            return Err(fault("only ARG may come before the first FROM".to_owned()));
        }
    }
    match stages.is_empty() {
        true => Err(LineError::new(1, "there is no FROM instruction")),
        false => Ok(Dockerfile { args, stages }),
    }
}

/// Parses what follows `ONBUILD`. Errors of the instruction will name `line`.
pub fn trigger(text: &str, line: usize) -> Result<Instruction, String> {
    let lines = lines::cut(text, '\\').map_err(|error| error.reason)?;
    let [only] = lines.as_slice() else {
        return Err("ONBUILD needs one instruction".to_owned());
    };
    let keyword = only.text.split_whitespace().next().unwrap_or_default();
    if ["FROM", "MAINTAINER", "ONBUILD"].contains(&&*keyword.to_ascii_uppercase()) {
        return Err(format!("{keyword} cannot follow ONBUILD"));
    }
    let parsed = instruction(only, '\\')?;
    Ok(Instruction { line, ..parsed })
}

/// Checks the parser directives, and returns the escape character.
fn directives(text: &str) -> Result<char, LineError> {
    let head = text.lines().take_while(|line| line.starts_with('#'));
    let head = head.chain(["FROM scratch"]).collect::<Vec<_>>().join("\n");
    let parsed = syntax::parse(&head);
    let parsed = parsed.map_err(|error| LineError::new(error.line(), format!("{error:#}")))?;
    if let Some(syntax) = &parsed.parser_directives.syntax
        && !syntax.value.value.contains("docker/dockerfile")
    {
        let before = head.get(..syntax.span().start).unwrap_or_default();
        let reason = "only the syntax docker/dockerfile is supported";
        return Err(LineError::new(before.split('\n').count(), reason));
    }
    let escape = parsed.parser_directives.escape.as_ref();
    Ok(escape.map_or('\\', |it| it.value.value))
}

fn check_stage(base: &Base, earlier: &[Stage]) -> Result<(), String> {
    if earlier.len() >= BUILD_STAGES.max {
        return Err(BUILD_STAGES.exceeded());
    }
    let Some(name) = &base.name else {
        return Ok(());
    };
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || !name.chars().all(is_allowed) {
        return Err(format!(
            "\"{name}\" is not a stage name: use a letter, then letters, digits, \"-\", \"_\" and \".\""
        ));
    }
    Ok(())
}

/// Hides the quoted spaces in flags, at which the parser crate would end them. Offsets stay the same.
fn with_whole_flags(text: &str, escape: char) -> String {
    let words = crate::expand::split(text, escape).into_iter().skip(1);
    let flags = words
        .take_while(|it| it.starts_with("--"))
        .filter(|it| it.contains(' '));
    flags.fold(text.to_owned(), |text, flag| {
        text.replacen(&flag, &flag.replace(' ', HIDDEN_SPACE), 1)
    })
}

fn instruction(line: &Line, escape: char) -> Result<Instruction, String> {
    let split = line.text.split_once(char::is_whitespace);
    let (keyword, rest) = split.unwrap_or((&line.text, ""));
    let keyword = keyword.to_ascii_uppercase();
    let (kind, flags) = match keyword.as_str() {
        "ONBUILD" => {
            let text = format!("{}{}", rest.trim(), line.bodies);
            let checked = trigger(&text, line.number)?.check_flags();
            (Kind::Onbuild(text), checked.map(|()| Vec::new()))
        }
        // It clears the entrypoint of the base image, but the parser crate refuses it.
        "ENTRYPOINT" if matches!(&*rest.split_whitespace().collect::<String>(), "[]" | "") => {
            (Kind::Entrypoint(Command::Exec(Vec::new())), Ok(Vec::new()))
        }
        _ => {
            let head = format!("# escape={escape}\nFROM scratch\n");
            let text = match keyword.as_str() {
                "RUN" => with_whole_flags(&line.text, escape),
                "COPY" | "ADD" => {
                    lines::with_attached_markers(&with_whole_flags(&line.text, escape), line)
                }
                _ => line.text.clone(),
            };
            let source = format!("{head}{text}{}", line.bodies);
            let parsed = syntax::parse_iter(&source).map(|mut all| all.nth(1).transpose());
            let parsed = parsed.flatten().map_err(|error| format!("{error:#}"))?;
            let parsed = parsed.ok_or("expected an instruction")?;
            let from = |offset: usize| line.text.get(offset.saturating_sub(head.len())..);
            let kind = kind(&parsed, line, &|it| from(it).unwrap_or_default().trim())?;
            (kind, flags(&keyword, &parsed))
        }
    };
    Ok(Instruction {
        line: line.number,
        text: line.text.clone(),
        escape,
        flags,
        kind,
    })
}

fn flags(keyword: &str, parsed: &syntax::Instruction<'_>) -> Flags {
    use syntax::Instruction as Parsed;
    let (given, known): (&[syntax::Flag<'_>], &str) = match parsed {
        Parsed::From(it) => (&it.options, "platform"),
        Parsed::Run(it) => (&it.options, "mount network"),
        Parsed::Copy(it) => (&it.options, "from chown chmod link parents exclude"),
        Parsed::Add(it) => (
            &it.options,
            "chown chmod link checksum exclude keep-git-dir",
        ),
        Parsed::Healthcheck(it) => (
            &it.options,
            "interval timeout start-period start-interval retries",
        ),
        _ => return Ok(Vec::new()),
    };
    let mut flags: Vec<(String, String)> = Vec::new();
    for flag in given {
        let name = &*flag.name.value;
        if !known.split(' ').any(|it| it == name) {
            let known = known.replace(' ', ", --");
            return Err(format!(
                "{keyword} --{name} is not supported; the flags are --{known}"
            ));
        }
        if !matches!(name, "mount" | "exclude") && flags.iter().any(|(earlier, _)| earlier == name)
        {
            return Err(format!("--{name} is given twice"));
        }
        let value = flag.value.as_ref().map(|it| &*it.value);
        let value = value.or(matches!(name, "link" | "parents" | "keep-git-dir").then_some("true"));
        let value = value.ok_or_else(|| format!("--{name} needs a value: --{name}=VALUE"))?;
        flags.push((name.to_owned(), value.replace(HIDDEN_SPACE, " ")));
    }
    Ok(flags)
}

fn words(words: &[syntax::UnescapedString<'_>]) -> Vec<String> {
    words.iter().map(|word| word.value.to_string()).collect()
}

/// `from` returns the text of the line from an offset of the parser on.
fn kind<'a>(
    parsed: &syntax::Instruction<'_>,
    line: &Line,
    from: &dyn Fn(usize) -> &'a str,
) -> Result<Kind, String> {
    use syntax::Instruction as Parsed;
    let unknown = || "this form of the instruction is not supported".to_owned();
    let command = |command: &syntax::Command<'_>| match command {
        syntax::Command::Exec(it) => Ok(Command::Exec(words(&it.value))),
        syntax::Command::Shell(it) => Ok(Command::Shell(from(it.span.start).to_owned())),
        _ => Err(unknown()),
    };
    Ok(match parsed {
        Parsed::From(it) => Kind::From(Base {
            image: it.image.value.to_string(),
            name: it.as_.as_ref().map(|(_, name)| name.value.to_lowercase()),
        }),
        Parsed::Arg(it) => Kind::Arg(it.arguments.value.to_string()),
        Parsed::Env(it) => Kind::Env(it.arguments.value.to_string()),
        Parsed::Label(it) => Kind::Label(it.arguments.value.to_string()),
        Parsed::Maintainer(it) => Kind::Maintainer(it.name.value.to_string()),
        Parsed::User(it) => Kind::User(it.arguments.value.to_string()),
        Parsed::Workdir(it) => Kind::Workdir(it.arguments.value.to_string()),
        Parsed::Stopsignal(it) => Kind::StopSignal(it.arguments.value.to_string()),
        Parsed::Expose(it) => Kind::Expose(words(&it.arguments)),
        Parsed::Shell(it) => Kind::Shell(words(&it.arguments)),
        Parsed::Volume(it) => Kind::Volume(match &it.arguments {
            syntax::JsonOrStringArray::Json(paths) => words(&paths.value),
            syntax::JsonOrStringArray::String(paths) => words(paths),
        }),
        Parsed::Cmd(it) => Kind::Cmd(command(&it.arguments)?),
        Parsed::Entrypoint(it) => Kind::Entrypoint(command(&it.arguments)?),
        Parsed::Healthcheck(it) => Kind::Healthcheck(match &it.arguments {
            syntax::HealthcheckArguments::Cmd { arguments, .. } => Some(command(arguments)?),
            _ => None,
        }),
        Parsed::Run(it) if line.heredocs.is_empty() => match command(&it.arguments)? {
            Command::Shell(text) if text.is_empty() => return Err("RUN needs a command".into()),
            command => Kind::Run(command),
        },
        Parsed::Run(it) => {
            let last = it.options.last();
            let start = last.map_or(it.run.span.end, |flag| flag.span().end);
            run_with_heredocs(from(start), line)
        }
        Parsed::Copy(it) => copy(false, &it.src, &it.dest.value, line)?,
        Parsed::Add(it) => copy(true, &it.src, &it.dest.value, line)?,
        _ => return Err(unknown()),
    })
}

fn run_with_heredocs(command: &str, line: &Line) -> Kind {
    let delimiter = command
        .strip_prefix("<<")
        .map(|it| it.trim_start_matches('-'));
    let is_alone = delimiter.is_some_and(|it| crate::expand::split(it, '\\').len() == 1);
    match line.heredocs.first().filter(|_| is_alone) {
        Some(only) if only.body.starts_with("#!") => Kind::Script(only.body.clone()),
        Some(only) => Kind::Run(Command::Shell(only.body.clone())),
        None => Kind::Run(Command::Shell(format!("{command}{}\n", line.bodies))),
    }
}

fn copy(
    is_add: bool,
    sources: &[syntax::Source<'_>],
    destination: &str,
    line: &Line,
) -> Result<Kind, String> {
    let mut heredocs = line.heredocs.iter().cloned();
    let sources = sources.iter().map(|source| match source {
        syntax::Source::Path(path) => Some(Source::Path(path.value.to_string())),
        _ => heredocs.next().map(Source::Heredoc),
    });
    let sources = sources.collect::<Option<Vec<_>>>();
    let sources = sources.filter(|_| heredocs.next().is_none());
    Ok(Kind::Copy {
        is_add,
        sources: sources.ok_or("a heredoc can only be a source")?,
        destination: destination.to_owned(),
    })
}
