//! `skep service update` and `skep service rollback`: plan, apply, watch, and report the result in the exit code.

use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, FromArgMatches};
use skep_client::rpc;
use skep_deploy::query;
use skep_deploy::rollout::{RolloutResult, held, result_of_error};
use skep_proto::rollout::{Request, RequestKind};
use skep_proto::service::Service;
use skep_proto::spec::{ContainerSpec, NetworkUse, ServiceSpec, TaskSpec};
use skep_proto::wire;

use super::args::{RollbackArgs, UpdateArgs};
use super::change::{Networks, changed};
use super::diff::differences;
use super::files;
use super::networks::{NetworkNames, network_id};
use crate::args::read;
use crate::commands::client::Client;
use crate::commands::image::args::AuthFromArg;
use crate::commands::image::origin::for_image;
use crate::commands::level;
use crate::commands::user::current_user;
use crate::commands::watch;
use crate::commands::watch::args::{OutputArg, WaitArgs};
use crate::output;

/// The exit code of `--plan` if there are changes.
pub(super) const WOULD_CHANGE: u8 = 2;

/// Updates a service and, unless detached, waits for the rollout.
pub(super) async fn run(client: &Client, args: UpdateArgs) -> anyhow::Result<ExitCode> {
    let (service, wait) = (args.service.clone(), args.wait);
    let done = if args.rollback {
        let back = RollbackArgs {
            service: args.service,
            to: None,
            reason: args.reason,
            plan: args.plan,
            wait,
        };
        return rollback(client, back).await;
    } else {
        update(client, args).await
    };
    done.or_else(|error| watch::report(&service, &result_of_error(&error), wait))
}

/// Rolls a service back and, unless detached, waits for the rollout.
///
/// # Errors
/// Fails if the output cannot be written.
pub(crate) async fn rollback(client: &Client, args: RollbackArgs) -> anyhow::Result<ExitCode> {
    let (service, wait) = (args.service.clone(), args.wait);
    let done = back(client, args).await;
    done.or_else(|error| watch::report(&service, &result_of_error(&error), wait))
}

/// Replaces the tasks of services as `service update --force` does, one service after another, until one fails.
pub(in crate::commands) async fn restart(
    client: &Client,
    services: &[String],
) -> anyhow::Result<ExitCode> {
    for name in services {
        let service = query::service(client, name).await?;
        ensure!(
            !service.spec.is_scheduled(),
            "{name} is a scheduled job; to run it now: skep job run {name}"
        );
        ensure!(
            service
                .unfinished()
                .is_none_or(|update| update.canary_of().is_none()),
            "{name} has a canary, so only that would restart; first run: skep rollout promote {name}, or: skep rollout abort {name}"
        );
    }
    for service in services {
        let grammar = UpdateArgs::augment_args(clap::Command::new("restart"));
        let matches = grammar.try_get_matches_from(["restart", "--force", "--", service])?;
        let code = Box::pin(run(client, UpdateArgs::from_arg_matches(&matches)?)).await?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn update(client: &Client, args: UpdateArgs) -> anyhow::Result<ExitCode> {
    let before = args.before_update.as_deref().map(job).transpose()?;
    let old = query::service(client, &args.service).await?;
    let networks = networks(client, &args).await?;
    let container = &args.container;
    let added = files::find(client, &container.secret_add, &container.config_add).await?;
    let mut new = changed(&old.spec, &args, networks)?;
    files::change(&mut new.task.container, container, added);
    if args.replicas.is_some() && new.autoscale.is_some() {
        refuse_autoscaled(&old.spec)?;
    }
    level::check_service(client, &new, Some(&old.spec)).await?;
    let scales = only_scales(&old.spec, &new, &args);
    // Sent even without `--image`, as in Docker, so that a running service can be given a missing login.
    let registry_auth = for_image(&new.task.container.image.name, &args.origin)?;
    let message = wire::UpdateServiceRequest {
        client_level: skep_proto::level::KNOWN,
        keep_platforms: false,
        registry_auth,
        registry_auth_from: auth_from(args.registry_auth_from).into(),
        no_resolve_image: args.origin.no_resolve_image,
        reference: old.id.to_string(),
        version: None,
        spec: Some(wire::ServiceSpec::from(&new)),
        revision: Some(old.revision),
        by: current_user(),
        why: args.reason.unwrap_or_default(),
        only_try: args.plan,
        canary: args.canary,
        before,
        ..Default::default()
    };
    let response = client.call(rpc::UPDATE_SERVICE, &message).await?;
    if args.plan {
        return plan(client, &old, response).await;
    }
    let kind = if scales {
        RequestKind::Scale
    } else {
        RequestKind::Change
    };
    follow(client, &old, &response, kind, args.wait).await
}

/// Refuses a replica count for a service whose count the autoscaler sets.
pub(super) fn refuse_autoscaled(spec: &ServiceSpec) -> anyhow::Result<()> {
    match spec.autoscale {
        Some(settings) => bail!(
            "service \"{0}\" is autoscaled ({settings}); change its limits, or use: skep service update --autoscale off \
             --replicas NUMBER {0}",
            spec.name
        ),
        None => Ok(()),
    }
}

/// Whether the command asks for no more than replicas and labels. One that names an option of the tasks asks for that
/// version to run, also where the service has it already.
fn only_scales(old: &ServiceSpec, new: &ServiceSpec, args: &UpdateArgs) -> bool {
    let blank = ServiceSpec {
        mode: old.mode,
        ..ServiceSpec::new(&old.name, TaskSpec::new(ContainerSpec::new("")))
    };
    let same_otherwise = |old: &ServiceSpec, new: &ServiceSpec| {
        let (mode, labels) = (old.mode, old.labels.clone());
        // A route may need new tasks and a certificate.
        let route = skep_proto::option::ROUTE.label;
        old.labels.get(route) == new.labels.get(route)
            && *old
                == ServiceSpec {
                    mode,
                    labels,
                    ..new.clone()
                }
    };
    let typed = changed(&blank, args, Networks::default());
    (args.replicas.is_some() || old != new)
        && args.before_update.is_none()
        && same_otherwise(old, new)
        && typed.is_ok_and(|typed| same_otherwise(&blank, &typed))
}

/// The job of `--before-update IMAGE COMMAND`.
fn job(typed: &[String]) -> anyhow::Result<wire::JobBefore> {
    let [image, command] = typed else {
        bail!(
            "--before-update takes an image and a command, as in: --before-update shop:2 './migrate --all'"
        );
    };
    let words = read::container::command(command);
    let words = words.map_err(|error| anyhow!("--before-update: {error}"))?;
    Ok(wire::JobBefore {
        image: image.clone(),
        args: words.0,
    })
}

fn auth_from(requested: Option<AuthFromArg>) -> wire::RegistryAuthFrom {
    match requested {
        None | Some(AuthFromArg::Spec) => wire::RegistryAuthFrom::Spec,
        Some(AuthFromArg::PreviousSpec) => wire::RegistryAuthFrom::PreviousSpec,
    }
}

async fn back(client: &Client, args: RollbackArgs) -> anyhow::Result<ExitCode> {
    let old = query::service(client, &args.service).await?;
    let message = wire::RollbackServiceRequest {
        reference: old.id.to_string(),
        to: args.to,
        revision: Some(old.revision),
        by: current_user(),
        why: args.reason.unwrap_or_default(),
        only_try: args.plan,
        ..Default::default()
    };
    let response = client.call(rpc::ROLLBACK_SERVICE, &message).await?;
    if args.plan {
        return plan(client, &old, response).await;
    }
    follow(client, &old, &response, RequestKind::Change, args.wait).await
}

/// Prints what would change, without changing it.
async fn plan(
    client: &Client,
    old: &Service,
    response: wire::UpdateServiceAnswer,
) -> anyhow::Result<ExitCode> {
    warn(&response);
    let new = ServiceSpec::try_from(response.spec.context("the response has no spec")?)?;
    let names = NetworkNames::of(client, [&*old.spec, &new]).await?;
    let mut lines = differences(&old.spec, &new, &names);
    if lines.is_empty() && old.spec.as_ref() == &new {
        // Logins are never shown, so report only that it differs.
        lines.push("the login for its image's registry".to_owned());
    }
    if response.unchanged || lines.is_empty() {
        output::line(&RolloutResult::NothingToDo.text())?;
        return Ok(ExitCode::SUCCESS);
    }
    for line in lines {
        output::line(&line)?;
    }
    Ok(ExitCode::from(WOULD_CHANGE))
}

async fn follow(
    client: &Client,
    old: &Service,
    response: &wire::UpdateServiceAnswer,
    kind: RequestKind,
    wait: WaitArgs,
) -> anyhow::Result<ExitCode> {
    let name = &old.spec.name;
    warn(response);
    if response.unchanged && wait.detach {
        return watch::report(name, &held(old).unwrap_or(RolloutResult::NothingToDo), wait);
    }
    // The same may have been asked for before, and may have failed or still be going on.
    let scales_an_update = kind == RequestKind::Scale && old.unfinished().is_some();
    let kind = if response.unchanged && !scales_an_update {
        RequestKind::Repeat
    } else {
        kind
    };
    let (id, request) = (old.id.to_string(), Request::new(response.revision, kind));
    if response.unchanged && (old.unfinished().is_none() || held(old).is_some()) {
        return watch::rollout(client, &id, request, wait).await;
    }
    if wait.output.is_none() {
        output::line(name)?;
    }
    if wait.detach {
        return Ok(ExitCode::SUCCESS);
    }
    if !wait.quiet && wait.output != Some(OutputArg::Json) {
        output::notice(&format!(
            "revision {0}; to watch it from another terminal: skep rollout status --revision {0} {name}",
            response.revision
        ));
    }
    watch::rollout(client, &id, request, wait).await
}

pub(super) fn warn(response: &wire::UpdateServiceAnswer) {
    for warning in &response.warnings {
        output::notice(&format!("Warning: {warning}"));
    }
}

async fn networks(client: &Client, args: &UpdateArgs) -> anyhow::Result<Networks> {
    let mut found = Networks::default();
    for added in &args.network_add {
        found.add.push(NetworkUse {
            network: network_id(client, &added.name).await?,
            aliases: added.aliases.clone(),
        });
    }
    for removed in &args.network_rm {
        found.remove.push(network_id(client, removed).await?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::grammar::{CommandLine, RootCommand};
    use crate::commands::service::args::ServiceCommand;

    #[test]
    fn naming_an_option_of_the_tasks_asks_for_that_version() {
        let mut old = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web:2")));
        old.task.container.env = vec!["V=2".into()];
        for (words, expected) in [
            ("--replicas 3", true),
            ("--replicas 1", true),
            ("--label-add a=b", true),
            ("--replicas 3 --image web:2", false),
            ("--replicas 3 --env-add V=2", false),
            ("--replicas 3 --env-rm V", false),
            ("--update-parallelism 2", false),
            ("--quiet", false),
        ] {
            let line = format!("skep service update web {words}");
            let RootCommand::Service(ServiceCommand::Update(args)) =
                CommandLine::parse_from(line.split(' ')).command
            else {
                panic!("{line} is no update");
            };
            let new = changed(&old, &args, Networks::default()).unwrap();
            assert_eq!(only_scales(&old, &new, &args), expected, "{words}");
        }
    }
}
