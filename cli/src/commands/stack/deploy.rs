//! `skep stack deploy` and `diff`: from files to a plan, from a plan to calls, then wait.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use futures_util::{StreamExt, stream};
use skep_deploy::rollout::{End, worst};
use skep_deploy::stack::{FileStep, Plan, Step, Wanted, plan};
use skep_proto::spec::ServiceSpec;

use super::board::{Act, Board};
use super::cluster::{Run, Why};
use super::order::{AT_ONCE, Ordered, looked_up, under_way};
use super::wait::{Waiting, Watched};
use super::{cluster, files, scoped, stored};
use crate::args::service::OutputArg;
use crate::args::stack::{DeployArgs, DiffArgs, FileArgs, OriginArgs};
use crate::commands::client::{Client, reaches_nobody};
use crate::commands::service::{NetworkNames, differences};
use crate::commands::watch;
use crate::output;
use crate::reach::Said;

/// What `--plan` and `diff` end with when something would change.
const WOULD_CHANGE: u8 = 2;
/// What is said to the bearer of a deploy token.
const PRUNES_NOTHING: &str = "--prune: a deploy token may not remove services, and does not see which are left over; leave it out";

/// Does what `skep stack deploy` says.
///
/// # Errors
/// When nothing can be printed.
pub async fn run(to: &Said, args: DeployArgs) -> anyhow::Result<ExitCode> {
    if args.plan {
        let diff = DiffArgs {
            stack: args.stack,
            files: args.files,
            prune: args.prune,
        };
        return shown(to, diff, Some(args.origin)).await;
    }
    let board = Board::new(args.quiet, args.output);
    let end = match attempt(to, &args, &board).await {
        Ok(end) => end,
        Err(error) => failed(error),
    };
    board.finish(&args.stack, &end, &sentence(&end))?;
    Ok(ExitCode::from(end.code()))
}

/// Does what `skep stack diff` says.
///
/// # Errors
/// When nothing can be printed.
pub async fn diff(to: &Said, args: DiffArgs) -> anyhow::Result<ExitCode> {
    shown(to, args, None).await
}

/// Prints what would change; with `origin` also where an image's tag means something else now.
async fn shown(to: &Said, args: DiffArgs, origin: Option<OriginArgs>) -> anyhow::Result<ExitCode> {
    let told = |end: &End| {
        let board = Board::new(false, Some(OutputArg::Lines));
        board.finish(&args.stack, end, &sentence(end))?;
        anyhow::Ok(ExitCode::from(end.code()))
    };
    let differing = async {
        let (client, _, plan) =
            planned(to, (&args.stack, &args.files), args.prune, origin.as_ref()).await?;
        let mut lines = lines(&plan, args.prune, &names(&client, &plan).await?);
        if let Some(origin) = &origin {
            let same = plan.services.iter().filter(|step| step.same);
            let looking = same.map(|step| other_image(&client, &plan, step, origin));
            let mut looking = stream::iter(looking).buffered(AT_ONCE);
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
        return told(&End::NothingToDo);
    }
    Ok(ExitCode::from(WOULD_CHANGE))
}

async fn other_image(
    client: &Client,
    plan: &Plan,
    step: &Step,
    args: &OriginArgs,
) -> anyhow::Result<Vec<String>> {
    let found = looked_up(client, plan, step, args, Run::Try).await?;
    let Some((present, answer)) = found.filter(|(_, answer)| !answer.unchanged) else {
        return Ok(Vec::new());
    };
    let spec = ServiceSpec::try_from(answer.spec.context("an answer without a spec")?)?;
    let mut lines = vec![format!("~ service {}", spec.name)];
    // Its networks are the same.
    let differences = differences(&present.spec, &spec, &NetworkNames::default());
    lines.extend(differences.iter().map(|line| format!("    {line}")));
    Ok(lines)
}

fn failed(error: anyhow::Error) -> End {
    match error.downcast::<End>() {
        Ok(end) => end,
        Err(error) => watch::end_of(&error),
    }
}

/// How a stack ended, for people.
fn sentence(end: &End) -> String {
    match end {
        End::Converged => "all services run as asked for".to_owned(),
        End::NothingToDo => "nothing to do: the stack is as its files say".to_owned(),
        end => end.text(),
    }
}

/// Reads the files and looks at the cluster; what cannot be is refused before anything happens.
async fn planned(
    to: &Said,
    (stack, files): (&str, &FileArgs),
    prune: bool,
    origin: Option<&OriginArgs>,
) -> anyhow::Result<(Client, Wanted, Plan)> {
    let wanted = files::wanted(stack, &files::read(files)?)?;
    let client = Client::connect(to)
        .await
        .map_err(|error| match reaches_nobody(&error) {
            true => End::NoAnswer(format!("{error:#}")),
            false => End::Refused(format!("{error:#}")),
        })?;
    let plan = compared(&client, &wanted, prune, origin).await?;
    Ok((client, wanted, plan))
}

/// What takes the cluster to what is wanted. Only the cluster knows what is in a secret, so it is asked.
async fn compared(
    client: &Client,
    wanted: &Wanted,
    prune: bool,
    origin: Option<&OriginArgs>,
) -> anyhow::Result<Plan> {
    let present = match cluster::present(client).await {
        Err(error) if error.downcast_ref() == Some(&Why::Denied) => {
            return match prune {
                true => Err(End::Refused(PRUNES_NOTHING.to_owned()).into()),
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

/// What the networks of services that change are called.
async fn names(client: &Client, plan: &Plan) -> anyhow::Result<NetworkNames> {
    let changing = plan.services.iter().filter(|step| !step.same);
    let mut specs = Vec::new();
    for (step, present) in changing.filter_map(|step| Some((step, step.present.as_ref()?))) {
        specs.push(ServiceSpec::clone(&present.spec));
        specs.extend(plan.bind(&step.wanted, Some(present)));
    }
    NetworkNames::of(client, &specs).await
}

/// What would change, for a person.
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
            None => lines.push("    a network, secret or config that is to be made".to_owned()),
        }
    }
    if prune {
        let left_over = plan.left_over.iter();
        lines.extend(left_over.map(|left| format!("- service {}", left.spec.name)));
    }
    lines
}

async fn attempt(to: &Said, args: &DeployArgs, board: &Board) -> anyhow::Result<End> {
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
    let waiting = Waiting {
        client: &client,
        deadline,
        board,
    };
    clear_ground(&client, &mut plan, prunes, board).await?;
    let renewed = plan.files.iter().filter(|step| step.present && !step.same);
    let renewed: Vec<FileStep> = renewed.cloned().collect();
    let rotated = keep_files(&client, &mut plan, board).await?;
    if !rotated.is_empty() {
        // Services are at other revisions now.
        plan = compared(&client, &wanted, args.prune, Some(&args.origin)).await?;
    }
    let ordered = Ordered {
        waiting: &waiting,
        plan: &plan,
        origin: &args.origin,
        renewed: &renewed,
        rotated: &rotated,
    };
    let mut changed = ordered.apply_all().await?;
    let mut known = under_way(&plan);
    known.extend(changed.clone());
    if stored::had_not_all(&client, &renewed).await? {
        let now = compared(&client, &wanted, args.prune, Some(&args.origin)).await?;
        let mut later = under_way(&now);
        later.retain(|name, it| known.get(name).is_none_or(|was| was.revision < it.revision));
        changed.extend(later);
    }
    let touched = touched || !changed.is_empty();
    if args.detach {
        let goes_on = touched || known.values().any(|it| is_unsettled(&plan, it));
        return Ok(if goes_on {
            End::Begun
        } else {
            End::NothingToDo
        });
    }
    // The request is the whole stack: what an earlier deploy asked for may have failed, or still be going on.
    known.extend(changed);
    let ends = waiting.all(known.into_values().collect()).await;
    if !touched && ends.iter().all(|end| *end == End::NothingToDo) {
        return Ok(End::NothingToDo);
    }
    Ok(worst(ends))
}

/// Removes the services that the files have no more, where that is asked for, and makes networks.
async fn clear_ground(
    client: &Client,
    plan: &mut Plan,
    prunes: bool,
    board: &Board,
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

/// Makes secrets and configs and gives those that are there their new content. Names of the services that are
/// updated by that.
async fn keep_files(
    client: &Client,
    plan: &mut Plan,
    board: &Board,
) -> anyhow::Result<BTreeSet<String>> {
    let mut updated = BTreeSet::new();
    for step in plan.files.clone().iter().filter(|step| !step.same) {
        let (kind, name) = (step.kind, &step.wanted.name);
        let wrong = |error: anyhow::Error| match error.downcast::<End>() {
            Ok(End::Refused(why)) => {
                End::Refused(format!("{}: {kind} {name}: {why}", step.wanted.at)).into()
            }
            Ok(end) => end.into(),
            Err(error) => error.context(format!("{kind} {name}")),
        };
        if step.present {
            let renewed = stored::renew(client, step, &plan.in_turn()).await;
            let services = renewed.map_err(wrong)?;
            let users = match services.is_empty() {
                true => "nobody uses it".to_owned(),
                false => format!("being updated: {}", services.join(", ")),
            };
            let act = Act {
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

fn is_unsettled(plan: &Plan, watched: &Watched) -> bool {
    let there = plan
        .services
        .iter()
        .filter_map(|step| step.present.as_ref());
    let mut there = there.filter(|there| there.id == watched.id);
    there.any(|there| there.unsettled)
}
