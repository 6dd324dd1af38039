//! `skep route`: HTTP routes, their certificates and their settings.

pub(crate) mod args;
mod logs;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use skep_client::rpc;
use skep_fs::input;
use skep_proto::limits::INPUT_FILE;
use skep_proto::option::SEPARATOR;
use skep_proto::time::WallTime;
use skep_proto::wire;

use super::client::Client;
use super::objects::for_each;
use super::rows;
use crate::args::objects::ListArgs;
use crate::output::{self, Column};
use args::{ConfigArgs, RouteCommand};

/// How long a removal waits for the list of routes.
const WARNING_TIMEOUT: Duration = Duration::from_secs(3);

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

/// A site in Traefik's labels.
#[derive(Serialize, Debug)]
struct SiteRow {
    /// For a site that is blocked, the rule of its router.
    url: String,
    service: String,
    /// `served` or `blocked`.
    status: &'static str,
    message: String,
}

const SITE_COLUMNS: &[Column<SiteRow>] = &[
    ("SITE", |row, _| row.url.clone()),
    ("SERVICE", |row, _| row.service.clone()),
    ("STATUS", |row, _| row.status.to_owned()),
    // It ends with the setting to change, so it is never cut.
    ("MESSAGE", |row, _| row.message.clone()),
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
        RouteCommand::Logs(args) => logs::print(client, args).await?,
        RouteCommand::Migrate {
            plan,
            settings,
            list,
        } => migrate(client, changes(*settings)?, plan, &list).await?,
        RouteCommand::Renew { hosts } => {
            return for_each(&hosts, |host| async move {
                let message = wire::RenewCertificateRequest {
                    host,
                    ..Default::default()
                };
                client.call(rpc::RENEW_CERTIFICATE, &message).await?;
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

async fn list(client: &Client) -> anyhow::Result<wire::ListRoutesResponse> {
    Ok(client.query(rpc::LIST_ROUTES).await?)
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::notice(&format!("Warning: {warning}"));
    }
}

/// Replaces the path in a flag with the file's text. An empty value stays.
fn file_text(flag: &str, path: Option<String>) -> anyhow::Result<Option<String>> {
    match path {
        Some(path) if !path.is_empty() => input::text_file(path.as_ref(), INPUT_FILE)
            .map(Some)
            .with_context(|| format!("--{flag}: cannot read {path}")),
        unread => Ok(unread),
    }
}

fn changes(args: ConfigArgs) -> anyhow::Result<BTreeMap<String, String>> {
    let root = file_text("acme-root", args.acme_root)?;
    let credentials = file_text("dns-credentials", args.dns_credentials)?;
    let joined = |list: Option<Vec<String>>| list.map(|it| it.join(SEPARATOR));
    // The values of these may hold the separator.
    let lines = |list: Option<Vec<String>>| list.map(|it| it.join("\n"));
    let all = [
        ("http-port", args.http_port),
        ("https-port", args.https_port),
        ("constraint", joined(args.constraint)),
        ("trusted-proxy", joined(args.trusted_proxy)),
        ("proxy-protocol", joined(args.proxy_protocol)),
        ("health-path", args.health_path),
        ("default-certificate", args.default_certificate),
        ("access-log", args.access_log),
        ("access-log-driver", args.access_log_driver),
        ("access-log-opt", lines(args.access_log_opt)),
        ("acme", args.acme),
        ("acme-eab-kid", args.acme_eab_kid),
        ("acme-eab-secret", args.acme_eab_secret),
        ("acme-directory", args.acme_directory),
        ("acme-email", args.acme_email),
        ("acme-root", root),
        ("dns-provider", args.dns_provider),
        ("dns-credentials", credentials),
        ("dns-domain", joined(args.dns_domain)),
        ("wildcard", joined(args.wildcard)),
        ("dns-records", args.dns_records),
        ("dns-ttl", args.dns_ttl),
        ("dns-resolver", args.dns_resolver),
        ("dns-paused", args.dns_paused),
        ("floating-address", joined(args.floating_address)),
        ("floating-hook", args.floating_hook),
        ("traefik-http", joined(args.traefik_http)),
        ("traefik-https", joined(args.traefik_https)),
        (
            "traefik-default-entrypoint",
            joined(args.traefik_default_entrypoint),
        ),
        (
            "traefik-exposed-by-default",
            args.traefik_exposed_by_default,
        ),
        ("traefik-skip-error-pages", args.traefik_skip_error_pages),
        (
            "traefik-entrypoint-option",
            lines(args.traefik_entrypoint_option),
        ),
        ("traefik-selector", joined(args.traefik_selector)),
        ("traefik-middleware", lines(args.traefik_middleware)),
    ];
    Ok(all
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect())
}

async fn update(client: &Client, settings: BTreeMap<String, String>) -> anyhow::Result<()> {
    let message = wire::UpdateRouteSettingsRequest {
        settings,
        ..Default::default()
    };
    client.call(rpc::UPDATE_ROUTE_SETTINGS, &message).await?;
    Ok(())
}

async fn configure(client: &Client, settings: BTreeMap<String, String>) -> anyhow::Result<()> {
    let mut listed = list(client).await?;
    if !settings.is_empty() {
        update(client, settings).await?;
        let before = std::mem::replace(&mut listed, list(client).await?);
        let kept = BTreeSet::from_iter(listed.routes.iter().map(|route| &route.url));
        let withdrawn = before
            .routes
            .iter()
            .filter(|route| !kept.contains(&route.url));
        let name = |route: &wire::RouteEntry| {
            format!("this withdraws {} of service {}", route.url, route.service)
        };
        warn(&Vec::from_iter(withdrawn.map(name)));
    }

    for (name, value) in &listed.settings {
        let is_file = name == "acme-root" && !value.is_empty();
        for value in if is_file { "(set)" } else { value }.split('\n') {
            output::line(format!("{name:<15} {value}").trim_end())?;
        }
    }
    warn(&listed.warnings);
    Ok(())
}

async fn migrate(
    client: &Client,
    settings: BTreeMap<String, String>,
    only_plans: bool,
    args: &ListArgs,
) -> anyhow::Result<()> {
    let message = wire::PlanMigrationRequest { settings };
    let plan = client.call(rpc::PLAN_MIGRATION, &message).await?;
    if !only_plans {
        let mut all = list(client).await?.settings;
        all.extend(message.settings.clone());
        let is_set = |name: &str| all.get(name).is_some_and(|value| !value.is_empty());
        ensure!(
            is_set("traefik-http") || is_set("traefik-https"),
            "name Traefik's entrypoints with --traefik-http and --traefik-https, or first look at: skep route migrate --plan"
        );
        update(client, message.settings).await?;
    }

    let rows = plan.sites.into_iter().map(|site| SiteRow {
        url: site.url,
        service: site.service,
        status: if site.obstacle.is_empty() {
            "served"
        } else {
            "blocked"
        },
        message: if site.obstacle.is_empty() {
            site.note
        } else {
            site.obstacle
        },
    });
    let rows = Vec::from_iter(rows);
    output::named(&rows, SITE_COLUMNS, |row| &row.url, args)?;
    let mut warnings = plan.warnings;
    warnings.retain(|warning| args.quiet || rows.iter().all(|row| row.message != *warning));
    warn(&warnings);
    Ok(())
}

/// Runs a change of a node, and prints the warnings about routes that it causes. An error in reading those is ignored.
pub(super) async fn with_new_warnings<T>(client: &Client, change: impl Future<Output = T>) -> T {
    let read = async || {
        let listed = client.once().query(rpc::LIST_ROUTES);
        let listed = tokio::time::timeout(WARNING_TIMEOUT, listed).await;
        Some(listed.ok()?.ok()?.warnings)
    };
    let before = read().await;
    let outcome = change.await;
    if let Some(before) = before
        && let Some(mut after) = read().await
    {
        after.retain(|warning| !before.contains(warning));
        warn(&after);
    }
    outcome
}

/// Names the sites that go with the services that `is_removed` selects by their id and name. It must not keep them from
/// being removed, so an error is ignored.
pub(super) async fn warn_of_removal(client: &Client, is_removed: impl Fn(&str, &str) -> bool) {
    let listed = client.once().query(rpc::LIST_ROUTES);
    let Ok(Ok(listed)) = tokio::time::timeout(WARNING_TIMEOUT, listed).await else {
        return;
    };
    let routes = listed.routes;
    let removed = routes
        .iter()
        .filter(|route| is_removed(&route.service_id, &route.service));
    let removed = BTreeSet::from_iter(removed.map(|route| &route.service));
    for route in &routes {
        let (url, service) = (&route.url, &route.service);
        let mut needs = route.needs.iter();
        if removed.contains(service) {
            warn(&[format!("this withdraws {url} of service {service}")]);
        } else if let Some(other) =
            needs.find(|other| removed.contains(other) || is_removed("", other))
        {
            warn(&[format!(
                "this withdraws {url} of service {service}, which needs service {other}"
            )]);
        }
    }
}

/// Like [`warn_of_removal`], for the services of a stack whose names are not `kept`.
pub(super) async fn warn_of_stack_removal(client: &Client, stack: &str, kept: &[&str]) {
    let listed = skep_deploy::stack::apply::services(client, Some(stack));
    let Ok(Ok(entries)) = tokio::time::timeout(WARNING_TIMEOUT, listed).await else {
        return;
    };
    let names = entries
        .into_iter()
        .filter_map(|entry| Some(entry.service?.spec?.name));
    let removed = BTreeSet::from_iter(names.filter(|name| !kept.contains(&name.as_str())));
    if !removed.is_empty() {
        warn_of_removal(client, |_, name| removed.contains(name)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_acme_root_has_a_size_limit() {
        use clap::{Args, Command, FromArgMatches};

        let file = tempfile::NamedTempFile::new().unwrap();
        for (size, is_read) in [(INPUT_FILE.max, true), (INPUT_FILE.max + 1, false)] {
            file.as_file().set_len(size as u64).unwrap();
            let line = ["config", "--acme-root", file.path().to_str().unwrap()];
            let matches = ConfigArgs::augment_args(Command::new("config")).get_matches_from(line);
            let args = ConfigArgs::from_arg_matches(&matches).unwrap();
            assert_eq!(changes(args).is_ok(), is_read, "{size}");
        }
    }
}
