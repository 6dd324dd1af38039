//! `skep context`. Works on the user's files and needs no cluster.

pub(crate) mod args;

use std::io;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use data_encoding::HEXLOWER;
use serde::Serialize;
use serde_json::Value;
use skep_proto::channel::AccessToken;
use skep_proto::limits::INPUT_LINE;

use crate::args::DEFAULT_HOST;
use crate::args::objects::ListArgs;
use crate::commands::models::{self, to_json};
use crate::endpoint::ssh::Destination;
use crate::endpoint::{DEFAULT, Store, StoredContext, TargetOptions, addresses};
use crate::output::{self, Column, ListLayout};
use args::{ContextCommand, CreateArgs, InspectArgs, RemoveArgs, UpdateArgs};
use skep_fs::input;

/// Runs a `skep context` command.
pub(crate) fn run(command: ContextCommand, options: &TargetOptions) -> anyhow::Result<ExitCode> {
    match command {
        ContextCommand::Create(args) => create(args)?,
        ContextCommand::Update(args) => update(args)?,
        ContextCommand::Ls(args) => ls(&args, options)?,
        ContextCommand::Use(args) => {
            Store::open()?.turn_to(&args.name)?;
            output::line(&args.name)?;
            overridden(options);
        }
        ContextCommand::Show => {
            let name = options.context()?;
            output::line(&name.unwrap_or_else(|| DEFAULT.to_owned()))?;
        }
        ContextCommand::Inspect(args) => inspect(&args, options)?,
        ContextCommand::Rm(args) => return rm(&args),
    }
    Ok(ExitCode::SUCCESS)
}

/// Warns if an environment variable overrides the current context.
pub(super) fn overridden(options: &TargetOptions) {
    let variable = match (&options.host, &options.usual) {
        (Some(_), _) => "SKEP_HOST",
        (None, Some(_)) => "SKEP_CONTEXT",
        (None, None) => return,
    };
    output::notice(&format!(
        "Warning: {variable} is set and overrides the current context"
    ));
}

fn create(args: CreateArgs) -> anyhow::Result<()> {
    // The grammar allows only an SSH host to have no token.
    let Some(token_file) = &args.token else {
        args.address.parse::<Destination>().context("--host")?;
        Store::open()?.create_ssh(&args.name, &args.description, &args.address)?;
        return report_created(&args.name);
    };

    addresses(&args.address)?;
    let kept = StoredContext {
        name: args.name,
        description: args.description,
        host: args.address,
        token: token(token_file).context("--token")?,
    };
    Store::open()?.create(&kept)?;
    report_created(&kept.name)
}

fn update(args: UpdateArgs) -> anyhow::Result<()> {
    let store = Store::open()?;
    let mut file = store.describe(&args.name)?;
    let had_token = !file.is_ssh();
    if let Some(address) = args.address {
        // The new host may be in another cluster.
        (file.host, file.managers) = (address, None);
    }
    file.description = args.description.unwrap_or(file.description);

    if file.is_ssh() {
        file.host.parse::<Destination>().context("--host")?;
        ensure!(args.token.is_none(), "an ssh:// host takes no --token");
    } else {
        addresses(&file.host)?;
        ensure!(
            had_token || args.token.is_some(),
            "a tcp:// host needs --token"
        );
    }

    if let Some(path) = &args.token {
        store.save_token(&args.name, &token(path).context("--token")?)?;
    }
    store.save(&args.name, &file)?;
    Ok(output::line(&args.name)?)
}

fn report_created(name: &str) -> anyhow::Result<()> {
    output::line(name)?;
    output::notice(&format!(
        "Use it with: skep context use {name}, or for one command: skep --context {name} …"
    ));
    Ok(())
}

fn token(path: &Path) -> anyhow::Result<AccessToken> {
    let text = if path == Path::new("-") {
        input::text(io::stdin().lock(), INPUT_LINE).context("cannot read standard input")?
    } else {
        let read = input::text_file(path, INPUT_LINE);
        read.with_context(|| format!("cannot read {}", path.display()))?
    };
    Ok(text.parse()?)
}

/// A context in a list.
#[derive(Serialize, Debug)]
struct ContextRow {
    name: String,
    description: String,
    host: String,
    current: bool,
    /// Why the context is unusable; empty if it is usable.
    error: String,
}

const COLUMNS: &[Column<ContextRow>] = &[
    ("NAME", |row, _| {
        format!("{}{}", row.name, if row.current { " *" } else { "" })
    }),
    ("DESCRIPTION", |row, width| width.text(&row.description)),
    ("HOST", |row, width| width.text(&row.host)),
    ("ERROR", |row, width| width.text(&row.error)),
];

const FIELDS: &[Column<ContextRow>] = &[
    ("NAME", |row, _| row.name.clone()),
    ("DOCKER ENDPOINT", |row, _| row.host.clone()),
];

fn ls(args: &ListArgs, options: &TargetOptions) -> anyhow::Result<()> {
    let store = Store::open()?;
    let current = options.context()?;
    let (host, description) = default_endpoint(options);
    let mut rows = vec![ContextRow {
        name: DEFAULT.to_owned(),
        description: description.to_owned(),
        host: host.to_owned(),
        current: current.as_deref().is_none_or(|name| name == DEFAULT),
        error: String::new(),
    }];
    for name in store.names()? {
        let read = store.usable(&name);
        let error = read.as_ref().err();
        let error = error.map_or_else(String::new, |error| format!("{error:#}"));
        let kept = read.unwrap_or_default();
        rows.push(ContextRow {
            description: kept.description,
            host: kept.host,
            current: current.as_ref() == Some(&name),
            name,
            error,
        });
    }
    let layout = ListLayout {
        columns: COLUMNS,
        fields: FIELDS,
    };
    output::named(&rows, layout, |row| &row.name, args)?;
    overridden(options);
    Ok(())
}

/// Returns the host and description of the default context. As in Docker, `--host` or `SKEP_HOST` replaces the host.
fn default_endpoint(options: &TargetOptions) -> (&str, &'static str) {
    match &options.host {
        Some(host) if options.context.is_none() => (host.as_str(), "Set by --host or SKEP_HOST"),
        _ => (DEFAULT_HOST, "The daemon of this machine"),
    }
}

fn inspect(args: &InspectArgs, options: &TargetOptions) -> anyhow::Result<()> {
    let (mut rows, mut documents) = (Vec::new(), Vec::new());
    let names = match args.names.is_empty() {
        false => args.names.clone(),
        true => vec![options.context()?.unwrap_or_else(|| DEFAULT.to_owned())],
    };
    for name in names {
        let detail = if name == DEFAULT {
            to_json(&model(name, default_endpoint(options).0.to_string()))
        } else {
            details(&Store::open()?, name)?
        };
        documents.push(detail.clone());
        rows.push(detail);
    }
    output::inspected(&rows, &documents, args.format.clone())
}

/// Returns the details of a context for `inspect`, without the token's secret.
fn details(store: &Store, name: String) -> anyhow::Result<Value> {
    let file = store.describe(&name)?;
    let token = if file.is_ssh() {
        None
    } else {
        Some(store.read(&name)?.token)
    };
    Ok(to_json(&models::Context {
        metadata: Some(models::Metadata {
            description: file.description,
        }),
        token: token.as_ref().map(|it| it.id.to_string()),
        root_digest: token.map(|it| format!("sha256:{}", HEXLOWER.encode(&it.root_digest))),
        ..model(name, file.host)
    }))
}

fn model(name: String, host: String) -> models::Context {
    let skep = models::Endpoint { host };
    models::Context {
        name,
        endpoints: models::Endpoints { skep },
        ..Default::default()
    }
}

fn rm(args: &RemoveArgs) -> anyhow::Result<ExitCode> {
    let store = Store::open()?;
    let mut code = ExitCode::SUCCESS;
    for name in &args.names {
        match remove(&store, name, args) {
            Ok(()) => output::line(name)?,
            Err(error) => {
                output::error(&error);
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}

fn remove(store: &Store, name: &str, args: &RemoveArgs) -> anyhow::Result<()> {
    let used = store.current()? == name;
    if used && !args.force {
        bail!(
            "context \"{name}\" is in use; use another with skep context use, or remove it with --force"
        );
    }
    store.remove(name)?;
    if used {
        store.turn_to(DEFAULT)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_context_shows_its_endpoint() {
        let (outside, here) = ("tcp://m1", (DEFAULT_HOST, "The daemon of this machine"));
        let mut options = TargetOptions::default();
        assert_eq!(default_endpoint(&options), here);
        options.host = Some(outside.to_owned());
        assert_eq!(
            default_endpoint(&options),
            (outside, "Set by --host or SKEP_HOST")
        );
        options.context = Some(DEFAULT.to_owned());
        assert_eq!(
            default_endpoint(&options),
            here,
            "--context counts before a host"
        );
    }
}
