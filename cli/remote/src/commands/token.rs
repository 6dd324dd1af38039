//! `skep token`.

pub(crate) mod args;
mod certificates;
mod file;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};
use serde::Serialize;
use serde_json::Value;
use skep_client::rpc;
use skep_proto::channel::AccessToken;
use skep_proto::engine_api::ClientCertificate;
use skep_proto::ids::TokenId;
use skep_proto::image::Digest;
use skep_proto::time::WallTime;
use skep_proto::token::{DeployScope, Token, TokenRole, TokenSpec, secret_digest};
use skep_proto::validate;
use skep_proto::wire::{self, WireId};

use super::client::Client;
use super::docker::time as docker_time;
use super::objects::for_each;
use super::rows::{ago, time};
use crate::args::objects::{InspectArgs, ListArgs, RemoveArgs};
use crate::commands::models::{self, to_json};
use crate::output::{self, Column};
use args::{CreateArgs, ReadmitArgs, TokenCommand, TokenLifetime, TokenRoleArg, UpdateArgs};
use certificates::CertificateFiles;
use file::TokenFile;

/// Runs a `skep token` command.
pub(crate) async fn run(client: &Client, command: TokenCommand) -> anyhow::Result<ExitCode> {
    match command {
        TokenCommand::Create(args) => match &args.docker_certs {
            Some(directory) => create_certificate(client, &args, directory).await,
            None => create(client, &args).await,
        },
        TokenCommand::Ls(args) => ls(client, args).await,
        TokenCommand::Inspect(args) => inspect(client, args).await,
        TokenCommand::Update(args) => update(client, args).await,
        TokenCommand::Rm(args) => rm(client, args).await,
        TokenCommand::Readmit(args) => readmit(client, args).await,
    }
}

fn spec(args: &CreateArgs) -> anyhow::Result<TokenSpec> {
    let bounds = DeployScope {
        services: args.service.iter().cloned().collect::<BTreeSet<_>>(),
        images: args.image.clone(),
        replicas: args.replicas,
        jobs: args.before_update,
    };
    let role = match args.role {
        TokenRoleArg::Deploy => TokenRole::Deploy(bounds),
        _ if bounds != DeployScope::default() => {
            bail!(
                "--service, --image, --replicas and --before-update apply only to a deploy token; add --role deploy"
            )
        }
        TokenRoleArg::Admin => TokenRole::Admin,
        TokenRoleArg::Read => TokenRole::Read,
    };
    let name = args.name.clone();
    let spec = TokenSpec { name, role };
    validate::token(&spec)?;
    Ok(spec)
}

fn lifetime(args: &CreateArgs) -> Option<Duration> {
    args.expires.unwrap_or_default().duration()
}

/// Stores a token with the digest of its secret or certificate.
async fn store(
    client: &Client,
    args: &CreateArgs,
    id: TokenId,
    digest: Digest,
) -> anyhow::Result<wire::CreateTokenAnswer> {
    let spec = if args.stack.is_empty() {
        spec(args)?
    } else {
        TokenSpec {
            name: args.name.clone(),
            role: TokenRole::Deploy(DeployScope::default()),
        }
    };
    let message = wire::CreateTokenRequest {
        id: id.to_bytes(),
        digest: digest.0.to_vec(),
        spec: Some((&spec).into()),
        lasts_ms: lifetime(args).map(wire::millis),
        stacks: args.stack.clone(),
        allowed: args.allow.clone(),
        failure_logs: args.failure_logs,
        ..Default::default()
    };
    Ok(client.call(rpc::CREATE_TOKEN, &message).await?)
}

fn validity(end: Option<WallTime>) -> String {
    format!("until {}", end.map_or("it is removed".into(), time))
}

/// Creates a token for Docker's clients. The key is generated here; the cluster gets the certificate's digest.
async fn create_certificate(
    client: &Client,
    args: &CreateArgs,
    directory: &Path,
) -> anyhow::Result<ExitCode> {
    if args.role == TokenRoleArg::Deploy {
        bail!("--docker-certs gives full or read-only access; use --role admin or --role read");
    }
    let cluster = client.query(rpc::GET_CLUSTER).await?;
    let directory = std::path::absolute(directory).context("--docker-certs")?;
    let certificate = ClientCertificate::generate(&args.name, SystemTime::now(), lifetime(args))
        .context("cannot generate a client certificate")?;
    let files = CertificateFiles::write(&directory, &certificate, &cluster.root)?;
    let response = store(
        client,
        args,
        TokenId::new(rand::random()),
        certificate.digest,
    )
    .await?;
    files.keep();
    output::notice(&format!(
        "Token \"{}\" is valid {}. To use it with a manager that has engine-api-addr set:\n\n    export \
         DOCKER_HOST=tcp://MANAGER:2376 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={}",
        args.name,
        validity(response.expires_ms.map(WallTime::from_unix_millis)),
        directory.display()
    ));
    Ok(ExitCode::SUCCESS)
}

/// Creates a token. The secret is generated here and shown only to the user; the cluster gets its digest.
async fn create(client: &Client, args: &CreateArgs) -> anyhow::Result<ExitCode> {
    let (id, secret) = (TokenId::new(rand::random()), rand::random::<[u8; 32]>());
    let mut output = args.output.as_deref().map(TokenFile::create).transpose()?;
    let response = store(client, args, id, secret_digest(&secret)).await?;
    let token = AccessToken {
        root_digest: wire::digest(&response.root_digest, "root_digest")?.0,
        id,
        secret,
    };
    let saved = match &mut output {
        Some(file) => file.write(&token),
        // Unlike for other output, a reader that has gone away is an error.
        None => writeln!(std::io::stdout(), "{token}").context("cannot print the token"),
    };
    if let Err(error) = saved {
        return Err(take_back(client, id, error).await);
    }

    let file = args.output.as_deref().unwrap_or(Path::new("FILE"));
    let file = file.display();
    let until = validity(response.expires_ms.map(WallTime::from_unix_millis));
    output::notice(&format!(
        "Token \"{}\" is valid {until}. It is not shown again. To use it, run on the client machine:\n\n    skep \
         context create NAME --host tcp://{} --token {file}",
        args.name,
        response.managers.join(",")
    ));
    Ok(ExitCode::SUCCESS)
}

/// Removes a token whose secret could not be saved, and returns the error for the user.
async fn take_back(client: &Client, id: TokenId, error: anyhow::Error) -> anyhow::Error {
    let message = wire::RemoveTokenRequest {
        reference: id.to_string(),
        ..Default::default()
    };
    match client.call(rpc::REMOVE_TOKEN, &message).await {
        Ok(_) => error.context("no token was created"),
        Err(failed) => error.context(format!(
            "the token exists without its secret, and cannot be removed ({failed}); run: skep token rm {id}"
        )),
    }
}

async fn update(client: &Client, args: UpdateArgs) -> anyhow::Result<ExitCode> {
    let message = wire::UpdateTokenRequest {
        reference: args.token,
        renews: args.expires.is_some(),
        lasts_ms: args
            .expires
            .and_then(TokenLifetime::duration)
            .map(wire::millis),
        allowed: args.allow,
        disallowed: args.allow_rm,
        ..Default::default()
    };
    let token = Token::try_from(client.call(rpc::UPDATE_TOKEN, &message).await?)?;
    let name = &token.spec.name;
    output::notice(&format!(
        "Token \"{name}\" is valid {}.",
        validity(token.expires)
    ));
    output::line(name)?;
    Ok(ExitCode::SUCCESS)
}

/// A token in a list.
#[derive(Serialize, Debug)]
struct TokenRow {
    id: String,
    name: String,
    /// `admin`, `read`, `deploy` or `stack`.
    role: &'static str,
    /// The services that a deploy token may update; empty for other roles.
    services: Vec<String>,
    /// The allowed image patterns.
    images: Vec<String>,
    /// The allowed replica counts, as `MIN..MAX`.
    replicas: Option<String>,
    /// Whether it may run `--before-update` jobs.
    before_update: bool,
    /// Whether it may read the output of failed tasks.
    failure_logs: bool,
    /// The stacks of a stack token, and what it may use outside them.
    stacks: Vec<String>,
    allowed: Vec<String>,
    created: String,
    /// The caller that created it.
    by: String,
    /// `None` if it never expires.
    expires: Option<String>,
    expired: bool,
    /// A recovery has brought it back, and it does not work until it is readmitted.
    suspended: bool,
}

impl TokenRow {
    fn of(token: &Token, all: &wire::ListTokensAnswer) -> Self {
        let none = DeployScope::default();
        let grant = all
            .stack_tokens
            .iter()
            .find(|grant| grant.id == token.id.to_bytes());
        let bounds = match &token.spec.role {
            TokenRole::Deploy(bounds) => bounds,
            TokenRole::Admin | TokenRole::Read => &none,
        };
        Self {
            id: token.id.to_string(),
            name: token.spec.name.clone(),
            role: grant.map_or(token.spec.role.word(), |_| "stack"),
            stacks: grant.map(|grant| grant.stacks.clone()).unwrap_or_default(),
            allowed: grant.map(|grant| grant.allowed.clone()).unwrap_or_default(),
            services: bounds.services.iter().cloned().collect(),
            images: bounds.images.iter().map(ToString::to_string).collect(),
            replicas: bounds.replicas.map(|range| range.to_string()),
            before_update: bounds.jobs,
            failure_logs: all.failure_log_tokens.contains(&token.id.to_bytes()),
            created: time(token.created),
            by: token.by.clone(),
            expires: token.expires.map(time),
            expired: token.expired(WallTime::now()),
            suspended: all.suspended.contains(&token.id.to_bytes()),
        }
    }
}

const COLUMNS: &[Column<TokenRow>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("NAME", |row, _| row.name.clone()),
    ("ROLE", |row, _| row.role.to_owned()),
    ("SERVICES", |row, width| {
        let of_stacks = row.stacks.iter().map(|stack| format!("{stack}_*"));
        width.text(&Vec::from_iter(of_stacks.chain(row.services.clone())).join(", "))
    }),
    ("CREATED", |row, _| ago(&row.created)),
    ("BY", |row, _| row.by.clone()),
    ("EXPIRES", |row, _| match (&row.expires, row.expired) {
        (_, false) if row.suspended => "suspended".to_owned(),
        (None, _) => "never".to_owned(),
        (Some(at), false) => at.clone(),
        (Some(at), true) => format!("expired {}", ago(at)),
    }),
];

async fn list(client: &Client) -> anyhow::Result<wire::ListTokensAnswer> {
    Ok(client.query(rpc::LIST_TOKENS).await?)
}

async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let all = list(client).await?;
    let mut rows = Vec::new();
    for token in &all.tokens {
        rows.push(TokenRow::of(&Token::try_from(token.clone())?, &all));
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    output::list(&rows, COLUMNS, |row| &row.id, &args)?;
    Ok(ExitCode::SUCCESS)
}

async fn inspect(client: &Client, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let (form, mut rows, mut documents) = (args.form(), Vec::new(), Vec::new());
    for reference in &args.objects {
        let message = wire::GetTokenRequest {
            reference: reference.clone(),
        };
        let token = client.call(rpc::GET_TOKEN, &message).await?;
        let token = Token::try_from(token)?;
        let row = TokenRow::of(&token, &list(client).await?);
        documents.push(details(&token, &row));
        rows.push(row);
    }
    output::inspected(&rows, &documents, form)?;
    Ok(ExitCode::SUCCESS)
}

fn details(token: &Token, row: &TokenRow) -> Value {
    to_json(&models::Token {
        id: row.id.clone(),
        version: models::Version {
            index: token.version,
        },
        created_at: docker_time(token.created),
        created_by: row.by.clone(),
        expires_at: token.expires.map(docker_time),
        expired: row.expired,
        suspended: row.suspended,
        spec: models::TokenSpec {
            name: row.name.clone(),
            role: row.role,
            services: row.services.clone(),
            images: row.images.clone(),
            replicas: row.replicas.clone(),
            before_update: row.before_update,
            failure_logs: row.failure_logs,
            stacks: row.stacks.clone(),
            allowed: row.allowed.clone(),
        },
    })
}

async fn rm(client: &Client, args: RemoveArgs) -> anyhow::Result<ExitCode> {
    for_each(&args.objects, |reference| async move {
        let message = wire::RemoveTokenRequest {
            reference: reference.clone(),
            ..Default::default()
        };
        client.call(rpc::REMOVE_TOKEN, &message).await?;
        Ok(output::line(&reference)?)
    })
    .await
}

async fn readmit(client: &Client, args: ReadmitArgs) -> anyhow::Result<ExitCode> {
    for_each(&args.tokens, |reference| async move {
        let message = wire::ReadmitTokenRequest {
            reference: reference.clone(),
            ..Default::default()
        };
        client.call(rpc::READMIT_TOKEN, &message).await?;
        Ok(output::line(&reference)?)
    })
    .await
}

/// Tells the user which tokens a recovery has suspended.
pub(super) async fn name_suspended(client: &Client) {
    // The recovery has succeeded whatever this query does, and `skep status` names them too.
    let Ok(all) = list(client).await else { return };
    let tokens = all.tokens.iter().cloned().flat_map(Token::try_from);
    let rows = tokens.map(|token| TokenRow::of(&token, &all));
    let suspended = rows.filter(|row| row.suspended && !row.expired);
    let names = Vec::from_iter(suspended.map(|row| format!("{} ({})", row.name, row.role)));
    if !names.is_empty() {
        output::notice(&format!(
            "These access tokens are suspended, because they may have been revoked since: {}\nLet each work again with \
             skep token readmit NAME, or remove it with skep token rm NAME.\n",
            names.join(", ")
        ));
    }
}
