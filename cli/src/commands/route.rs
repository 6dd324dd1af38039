//! `skep route`: HTTP routes, their certificates and their settings.

pub(crate) mod args;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use serde::Serialize;
use skep_proto::message;
use skep_proto::option::SEPARATOR;
use skep_proto::time::WallTime;
use skep_proto::wire::v2;

use super::client::{Client, request, with_retries};
use super::objects::for_each;
use super::rows;
use crate::output::{self, Column};
use args::{ConfigArgs, RouteCommand};

/// A route in a list.
#[derive(Serialize, Debug)]
struct RouteRow {
    url: String,
    service: String,
    backends: Vec<String>,
    certificate: String,
    /// In RFC 3339, or empty.
    expires: String,
    message: String,
    /// The last 502 or 503 of a proxy.
    failure: String,
}

const COLUMNS: &[Column<RouteRow>] = &[
    ("URL", |row, _| row.url.clone()),
    ("SERVICE", |row, _| row.service.clone()),
    ("BACKENDS", |row, _| row.backends.len().to_string()),
    ("CERTIFICATE", |row, _| row.certificate.clone()),
    ("EXPIRES", |row, _| row.expires.clone()),
    ("MESSAGE", |row, width| {
        let parts = [&*row.message, &*row.failure].into_iter();
        width.reason(&Vec::from_iter(parts.filter(|part| !part.is_empty())).join("; "))
    }),
];

pub(super) async fn run(client: &Client, command: RouteCommand) -> anyhow::Result<ExitCode> {
    match command {
        RouteCommand::Ls(args) => {
            let listed = list(client).await?;
            let rows = listed.routes.into_iter().map(|it| RouteRow {
                url: it.url,
                service: it.service,
                backends: it.backends,
                certificate: it.issuer,
                expires: it
                    .expires_ms
                    .map(WallTime::from_unix_millis)
                    .map(rows::time)
                    .unwrap_or_default(),
                message: it.message,
                failure: it.failure,
            });
            output::named(&Vec::from_iter(rows), COLUMNS, |row| &row.url, &args)?;
            warn(&listed.warnings);
        }
        RouteCommand::Config(args) => configure(client, changes(*args)?).await?,
        RouteCommand::Renew { hosts } => {
            return for_each(&hosts, |host| async move {
                let message = message!(v2::RenewCertificateRequest {
                    request: request(),
                    host
                });
                with_retries(|| async {
                    client.routing().renew_certificate(message.clone()).await
                })
                .await?;
                Ok(output::line(&message.host)?)
            })
            .await;
        }
        RouteCommand::Ca => {
            let root = list(client).await?.internal_ca;
            ensure!(
                !root.is_empty(),
                "there is no internal CA yet; it is created for the first route with tls=internal"
            );
            root.lines().try_for_each(output::line)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(client: &Client) -> anyhow::Result<v2::ListRoutesResponse> {
    with_retries(|| async {
        client
            .routing()
            .list_routes(v2::ListRoutesRequest::default())
            .await
    })
    .await
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::notice(&format!("Warning: {warning}"));
    }
}

fn changes(args: ConfigArgs) -> anyhow::Result<BTreeMap<String, String>> {
    let root = match args.acme_root {
        Some(path) if !path.is_empty() => Some(
            std::fs::read_to_string(&path)
                .with_context(|| format!("--acme-root: cannot read {path}"))?,
        ),
        unread => unread,
    };
    let joined = |list: Option<Vec<String>>| list.map(|it| it.join(SEPARATOR));
    let all = [
        ("http-port", args.http_port),
        ("https-port", args.https_port),
        ("constraint", joined(args.constraint)),
        ("trusted-proxy", joined(args.trusted_proxy)),
        ("acme", args.acme),
        ("acme-directory", args.acme_directory),
        ("acme-email", args.acme_email),
        ("acme-root", root),
        ("traefik-http", joined(args.traefik_http)),
        ("traefik-https", joined(args.traefik_https)),
    ];
    Ok(all
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect())
}

async fn configure(client: &Client, settings: BTreeMap<String, String>) -> anyhow::Result<()> {
    if !settings.is_empty() {
        let message = message!(v2::UpdateRouteSettingsRequest {
            request: request(),
            settings
        });
        with_retries(|| async {
            client
                .routing()
                .update_route_settings(message.clone())
                .await
        })
        .await?;
    }
    let listed = list(client).await?;
    for (name, value) in &listed.settings {
        let value = if value.contains('\n') { "(set)" } else { value };
        output::line(format!("{name:<16}{value}").trim_end())?;
    }
    warn(&listed.warnings);
    Ok(())
}
