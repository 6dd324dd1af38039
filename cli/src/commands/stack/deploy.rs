//! `skep stack deploy` and `diff`: builds a plan from Compose files, applies it, and waits.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use futures_util::{StreamExt, stream};
use skep_deploy::rollout::{RolloutResult, worst};
use skep_deploy::stack::{DesiredStack, FileStep, Plan, Step, plan};
use skep_proto::spec::ServiceSpec;

use super::args::{DeployArgs, DiffArgs, FileArgs, OriginArgs};
use super::cluster::{ApplyMode, RejectReason};
use super::display::{DeployAction, DeployProgress};
use super::order::{CONCURRENCY, OrderedDeploy, existing_services, refresh_image};
use super::wait::{Waiter, WatchedService};
use super::{cluster, files, scoped, stored};
use crate::commands::client::{Client, is_unreachable};
use crate::commands::service::args::OutputArg;
use crate::commands::service::{NetworkNames, differences};
use crate::commands::watch;
use crate::endpoint::TargetOptions;
use crate::output;

/// The exit code of `--plan` and `diff` if there are changes.
const WOULD_CHANGE: u8 = 2;
/// The error for `--prune` with a deploy token.
const PRUNE_DENIED: &str =
    "--prune: a deploy token may not remove services or list the leftover ones; remove the option";

/// Runs `skep stack deploy`.
///
/// # Errors
/// Fails if the output cannot be written.
pub async fn run(to: &TargetOptions, args: DeployArgs) -> anyhow::Result<ExitCode> {
    if args.plan {
        let diff = DiffArgs {
            stack: args.stack,
            files: args.files,
            prune: args.prune,
        };
        return print_diff(to, diff, Some(args.origin)).await;
    }
    let board = DeployProgress::new(args.quiet, args.output);
    let end = match attempt(to, &args, &board).await {
        Ok(end) => end,
        Err(error) => failed(error),
    };
    board.finish(&args.stack, &end, &summary(&end))?;
    Ok(ExitCode::from(end.code()))
}

/// Runs `skep stack diff`.
///
/// # Errors
/// Fails if the output cannot be written.
pub async fn diff(to: &TargetOptions, args: DiffArgs) -> anyhow::Result<ExitCode> {
    print_diff(to, args, None).await
}

/// Prints what would change; with `origin`, also the image tags that now resolve to another digest.
async fn print_diff(
    to: &TargetOptions,
    args: DiffArgs,
    origin: Option<OriginArgs>,
) -> anyhow::Result<ExitCode> {
    let told = |end: &RolloutResult| {
        let board = DeployProgress::new(false, Some(OutputArg::Lines));
        board.finish(&args.stack, end, &summary(end))?;
        anyhow::Ok(ExitCode::from(end.code()))
    };
    let differing = async {
        let (client, _, plan) =
            planned(to, (&args.stack, &args.files), args.prune, origin.as_ref()).await?;
        let mut lines = lines(&plan, args.prune, &names(&client, &plan).await?);
        if let Some(origin) = &origin {
            let same = plan.services.iter().filter(|step| step.same);
            let looking = same.map(|step| other_image(&client, &plan, step, origin));
            let mut looking = stream::iter(looking).buffered(CONCURRENCY);
            while let Some(found) = looking.next().await {
                lines.extend(found?);
            }
        }
        anyhow::Ok(lines)
    };
    let lines = match differing.await {
        Ok(lines) => lines,
        Err(error) => return told(&failed(error)),
    };
    for line in &lines {
        output::line(line)?;
    }
    if lines.is_empty() {
        return told(&RolloutResult::NothingToDo);
    }
    Ok(ExitCode::from(WOULD_CHANGE))
}

async fn other_image(
    client: &Client,
    plan: &Plan,
    step: &Step,
    args: &OriginArgs,
) -> anyhow::Result<Vec<String>> {
    let found = refresh_image(client, plan, step, args, ApplyMode::Try).await?;
    let Some((present, answer)) = found.filter(|(_, answer)| !answer.unchanged) else {
        return Ok(Vec::new());
    };
    let spec = ServiceSpec::try_from(answer.spec.context("the response has no spec")?)?;
    let mut lines = vec![format!("~ service {}", spec.name)];
    // The networks are unchanged, so their names are not needed.
    let differences = differences(&present.spec, &spec, &NetworkNames::default());
    lines.extend(differences.iter().map(|line| format!("    {line}")));
    Ok(lines)
}

fn failed(error: anyhow::Error) -> RolloutResult {
    match error.downcast::<RolloutResult>() {
        Ok(end) => end,
        Err(error) => watch::end_of(&error),
    }
}

/// Returns the final message of a deploy.
fn summary(end: &RolloutResult) -> String {
    match end {
        RolloutResult::Converged => "all services run as asked for".to_owned(),
        RolloutResult::NothingToDo => "nothing to do: the stack matches its files".to_owned(),
        end => end.text(),
    }
}

/// Reads the files and plans against the cluster. An invalid stack is rejected before anything changes.
async fn planned(
    to: &TargetOptions,
    (stack, files): (&str, &FileArgs),
    prune: bool,
    origin: Option<&OriginArgs>,
) -> anyhow::Result<(Client, DesiredStack, Plan)> {
    let wanted = files::wanted(stack, &files::read(files)?)?;
    let client = Client::connect(to)
        .await
        .map_err(|error| match is_unreachable(&error) {
            true => RolloutResult::NoAnswer(format!("{error:#}")),
            false => RolloutResult::Refused(format!("{error:#}")),
        })?;
    let plan = compared(&client, &wanted, prune, origin).await?;
    Ok((client, wanted, plan))
}

/// Plans the changes from the current to the desired state. Only the cluster knows the content of secrets, so it
/// compares them.
async fn compared(
    client: &Client,
    wanted: &DesiredStack,
    prune: bool,
    origin: Option<&OriginArgs>,
) -> anyhow::Result<Plan> {
    let present = match cluster::present(client).await {
        Err(error) if error.downcast_ref() == Some(&RejectReason::Denied) => {
            return match prune {
                true => Err(RolloutResult::Refused(PRUNE_DENIED.to_owned()).into()),
                false => scoped::compared(client, wanted, origin).await,
            };
        }
        present => present?,
    };
    let mut plan = plan(wanted, &present)?;
    let changing = plan.changing();
    for step in plan.files.iter_mut().filter(|step| step.present) {
        step.same = !stored::differs(client, step, &changing).await?;
    }
    Ok(plan)
}

/// Fetches the network names of the services that change.
async fn names(client: &Client, plan: &Plan) -> anyhow::Result<NetworkNames> {
    let changing = plan.services.iter().filter(|step| !step.same);
    let mut specs = Vec::new();
    for (step, present) in changing.filter_map(|step| Some((step, step.present.as_ref()?))) {
        specs.push(ServiceSpec::clone(&present.spec));
        specs.extend(plan.bind(&step.wanted, Some(present)));
    }
    NetworkNames::of(client, &specs).await
}

/// Formats the planned changes.
fn lines(plan: &Plan, prune: bool, names: &NetworkNames) -> Vec<String> {
    let mut lines = Vec::new();
    for network in &plan.networks {
        lines.push(format!("+ network {}", network.name));
    }
    for step in plan.files.iter().filter(|step| !step.same) {
        let (kind, name) = (step.kind, &step.wanted.name);
        lines.push(match step.present {
            true => format!("~ {kind} {name} (content or labels)"),
            false => format!("+ {kind} {name}"),
        });
    }
    for step in plan.services.iter().filter(|step| !step.same) {
        let name = &step.wanted.spec.name;
        let Some(present) = &step.present else {
            let image = &step.wanted.spec.task.container.image;
            lines.push(format!("+ service {name} ({image})"));
            continue;
        };
        lines.push(format!("~ service {name}"));
        match plan.bind(&step.wanted, Some(present)) {
            Some(spec) => {
                let differences = differences(&present.spec, &spec, names);
                lines.extend(differences.iter().map(|line| format!("    {line}")));
            }
            None => lines.push("    a network, secret or config that will be created".to_owned()),
        }
    }
    if prune {
        let left_over = plan.left_over.iter();
        lines.extend(left_over.map(|left| format!("- service {}", left.spec.name)));
    }
    lines
}

async fn attempt(
    to: &TargetOptions,
    args: &DeployArgs,
    board: &DeployProgress,
) -> anyhow::Result<RolloutResult> {
    let deadline = args.timeout.map(|timeout| Instant::now() + timeout);
    let (client, wanted, mut plan) = planned(
        to,
        (&args.stack, &args.files),
        args.prune,
        Some(&args.origin),
    )
    .await?;
    let prunes = args.prune && !plan.left_over.is_empty();
    let touched = !plan.is_empty() || prunes;
    let waiting = Waiter {
        client: &client,
        deadline,
        board,
    };
    prepare(&client, &mut plan, prunes, board).await?;
    let renewed = plan.files.iter().filter(|step| step.present && !step.same);
    let renewed: Vec<FileStep> = renewed.cloned().collect();
    let rotated = apply_files(&client, &mut plan, board).await?;
    if !rotated.is_empty() {
        // The rotation created new service revisions, so plan again.
        plan = compared(&client, &wanted, args.prune, Some(&args.origin)).await?;
    }
    let ordered = OrderedDeploy {
        waiting: &waiting,
        plan: &plan,
        origin: &args.origin,
        renewed: &renewed,
        rotated: &rotated,
    };
    let mut changed = ordered.apply_all().await?;
    let mut known = existing_services(&plan);
    known.extend(changed.clone());
    if stored::update_outdated(&client, &renewed).await? {
        let now = compared(&client, &wanted, args.prune, Some(&args.origin)).await?;
        let mut later = existing_services(&now);
        later.retain(|name, it| known.get(name).is_none_or(|was| was.revision < it.revision));
        changed.extend(later);
    }
    let touched = touched || !changed.is_empty();
    if args.detach {
        let goes_on = touched || known.values().any(|it| is_unsettled(&plan, it));
        return Ok(if goes_on {
            RolloutResult::Begun
        } else {
            RolloutResult::NothingToDo
        });
    }
    // The request is the whole stack: what an earlier deploy asked for may have failed, or still be going on.
    known.extend(changed);
    let ends = waiting.all(known.into_values().collect()).await;
    if !touched && ends.iter().all(|end| *end == RolloutResult::NothingToDo) {
        return Ok(RolloutResult::NothingToDo);
    }
    Ok(worst(ends))
}

/// Removes the services that are no longer in the files if `prunes` is set, and creates networks.
async fn prepare(
    client: &Client,
    plan: &mut Plan,
    prunes: bool,
    board: &DeployProgress,
) -> anyhow::Result<()> {
    for left in plan.left_over.iter().filter(|_| prunes) {
        board.said("Removing", "service", &left.spec.name)?;
        cluster::remove_service(client, &left.id.to_string()).await?;
    }
    for network in plan.networks.clone() {
        board.said("Creating", "network", &network.name)?;
        let id = cluster::create_network(client, &network).await?;
        plan.made(&network.name, id);
    }
    Ok(())
}

/// Creates secrets and configs, and rotates the existing ones that changed. Returns the names of the services that this
/// updates.
async fn apply_files(
    client: &Client,
    plan: &mut Plan,
    board: &DeployProgress,
) -> anyhow::Result<BTreeSet<String>> {
    let mut updated = BTreeSet::new();
    for step in plan.files.clone().iter().filter(|step| !step.same) {
        let (kind, name) = (step.kind, &step.wanted.name);
        let wrong = |error: anyhow::Error| match error.downcast::<RolloutResult>() {
            Ok(RolloutResult::Refused(why)) => {
                RolloutResult::Refused(format!("{}: {kind} {name}: {why}", step.wanted.at)).into()
            }
            Ok(end) => end.into(),
            Err(error) => error.context(format!("{kind} {name}")),
        };
        if step.present {
            let renewed = stored::renew(client, step, &plan.in_turn()).await;
            let services = renewed.map_err(wrong)?;
            let users = match services.is_empty() {
                true => "no service uses it".to_owned(),
                false => format!("being updated: {}", services.join(", ")),
            };
            let act = DeployAction {
                act: "Rotating",
                kind: &kind.to_string(),
                name,
            };
            board.act(act, &format!(" ({users})"))?;
            updated.extend(services);
        } else {
            board.said("Creating", &kind.to_string(), name)?;
            let id = stored::create(client, kind, &step.wanted).await;
            plan.kept(name, id.map_err(wrong)?);
        }
    }
    Ok(updated)
}

fn is_unsettled(plan: &Plan, watched: &WatchedService) -> bool {
    let there = plan
        .services
        .iter()
        .filter_map(|step| step.present.as_ref());
    let mut there = there.filter(|there| there.id == watched.id);
    there.any(|there| there.unsettled)
}
