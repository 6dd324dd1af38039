//! `skep stack deploy`, `diff` and `rm`.

use std::process::ExitCode;

use skep_deploy::rollout::RolloutResult;
use skep_deploy::stack::apply::{
    self, DeployOptions, ImageOptions, ResolveImage, Session, result_of_failure,
};
use skep_deploy::stack::{DesiredStack, Plan, Project};
use skep_proto::option::{BACKUP, BACKUP_KEEP};
use skep_proto::spec::ServiceSpec;

use super::args::{BackupArgs, DeployArgs, DiffArgs, OriginArgs, ResolveArg, RmArgs};
use super::display::DeployProgress;
use super::{build, files};
use crate::commands::client::{Client, is_unreachable};
use crate::commands::objects::for_each;
use crate::commands::service::{NetworkNames, differences};
use crate::commands::user::current_user;
use crate::commands::watch::args::OutputArg;
use crate::commands::{deadline, route};
use crate::endpoint::TargetOptions;
use crate::{login, output};

/// The exit code of `--plan` and `diff` if there are changes.
const WOULD_CHANGE: u8 = 2;

/// Runs `skep stack deploy`.
///
/// # Errors
/// Fails if the output cannot be written.
pub async fn run(
    to: &TargetOptions,
    args: DeployArgs,
    backups: &BackupArgs,
) -> anyhow::Result<ExitCode> {
    if args.plan {
        let diff_args = DiffArgs {
            stack: args.stack,
            files: args.files,
            prune: args.prune,
        };
        return show_plan(
            to,
            diff_args,
            backups,
            Some(image_options(&args.origin)),
            args.build,
        )
        .await;
    }
    let deadline = deadline::after(args.timeout);
    let loading = async {
        if args.build {
            load_and_build(to, &args, backups).await
        } else {
            load(to, &args, backups).await
        }
    };
    let loaded = deadline::limit(deadline, loading).await;
    let progress = DeployProgress::new(args.quiet, args.output);
    let options = DeployOptions {
        prune: args.prune,
        images: image_options(&args.origin),
        detach: args.detach,
        deadline,
    };
    let end = match loaded {
        Some(Ok((client, wanted))) => {
            if args.prune {
                let kept = Vec::from_iter(wanted.services.iter().map(|it| it.spec.name.as_str()));
                route::warn_of_stack_removal(&client, &args.stack, &kept).await;
            }
            let session = Session {
                client: &client,
                observer: &progress,
                user: &current_user(),
            };
            let end = deadline::limit(deadline, apply::deploy(session, &wanted, options)).await;
            end.unwrap_or_else(|| RolloutResult::TimedOut(deadline::UNCONFIRMED.to_owned()))
        }
        Some(Err(error)) => result_of_failure(error),
        None => RolloutResult::TimedOut(
            "the stack was still being loaded or built; no service was changed".to_owned(),
        ),
    };
    progress.finish(&args.stack, &end, &summary(&end))?;
    Ok(ExitCode::from(end.code()))
}

/// Prints what would change.
///
/// # Errors
/// Fails if the output cannot be written.
pub async fn diff(
    to: &TargetOptions,
    args: DiffArgs,
    backups: &BackupArgs,
) -> anyhow::Result<ExitCode> {
    show_plan(to, args, backups, None, false).await
}

/// With `images`, also prints the image tags that now resolve to another digest. A service without `image` can only be
/// built. With `builds`, every service with a `build` section is.
async fn show_plan(
    to: &TargetOptions,
    args: DiffArgs,
    backups: &BackupArgs,
    images: Option<ImageOptions<'_>>,
    builds: bool,
) -> anyhow::Result<ExitCode> {
    let progress = DeployProgress::new(false, Some(OutputArg::Lines));
    let finish = |end: &RolloutResult| {
        progress.finish(&args.stack, end, &summary(end))?;
        anyhow::Ok(ExitCode::from(end.code()))
    };
    let differing = async {
        let preview = files::preview(&args.files, &args.stack)?;
        let mut wanted = desired(&args.stack, preview.project, backups)?;
        let built = preview
            .built
            .iter()
            .filter(|(_, has_image)| builds || !**has_image);
        let built = Vec::from_iter(built.map(|(name, _)| format!("{}_{name}", args.stack)));
        build::assume(&built, &mut wanted);
        let client = connect(to).await?;
        let session = Session {
            client: &client,
            observer: &progress,
            user: &current_user(),
        };
        // The check resolves the tags of all services or of none, and an image that is to be built may not exist yet.
        let checked = images.filter(|_| built.is_empty());
        let mut plan = apply::compare(session, &wanted, args.prune, checked).await?;
        let mut lines = lines(&plan, args.prune, &names(&client, &plan).await?);
        if let Some(images) = images {
            plan.services
                .retain(|it| !built.contains(&it.wanted.spec.name));
            for (old, new) in apply::image_changes(session, &plan, images).await? {
                lines.push(format!("~ service {}", new.name));
                // The networks are unchanged, so their names are not needed.
                let differences = differences(old, &new, &NetworkNames::default());
                lines.extend(differences.iter().map(|line| format!("    {line}")));
            }
        }
        anyhow::Ok(lines)
    };
    let lines = match differing.await {
        Ok(lines) => lines,
        Err(error) => return finish(&result_of_failure(error)),
    };
    for line in &lines {
        output::line(line)?;
    }
    if lines.is_empty() {
        return finish(&RolloutResult::NothingToDo);
    }
    Ok(ExitCode::from(WOULD_CHANGE))
}

/// Runs `skep stack rm`.
pub async fn remove(client: &Client, args: RmArgs) -> anyhow::Result<ExitCode> {
    let progress = DeployProgress::new(false, Some(OutputArg::Lines));
    let session = Session {
        client,
        observer: &progress,
        user: &current_user(),
    };
    for_each(&args.stacks, |stack| async move {
        route::warn_of_stack_removal(client, &stack, &[]).await;
        apply::remove(session, &stack, args.detach).await
    })
    .await
}

fn image_options(args: &OriginArgs) -> ImageOptions<'static> {
    ImageOptions {
        resolve: match args.resolve_image {
            ResolveArg::Always => ResolveImage::Always,
            ResolveArg::Changed => ResolveImage::Changed,
            ResolveArg::Never => ResolveImage::Never,
        },
        logins: match args.with_registry_auth {
            true => Some(&login::of_image),
            false => None,
        },
    }
}

/// Converts a project, with the flags in place of its own keys.
fn desired(
    stack: &str,
    mut project: Project,
    backups: &BackupArgs,
) -> anyhow::Result<DesiredStack> {
    for (option, value) in [
        (BACKUP, &backups.backup),
        (BACKUP_KEEP, &backups.backup_keep),
    ] {
        if let Some(value) = value {
            project.set_option(&option, value);
        }
    }
    files::wanted(stack, &project)
}

/// Reads the files, then connects: an invalid stack is rejected without a cluster.
async fn load(
    to: &TargetOptions,
    args: &DeployArgs,
    backups: &BackupArgs,
) -> anyhow::Result<(Client, DesiredStack)> {
    let wanted = desired(&args.stack, files::read(&args.files)?, backups)?;
    Ok((connect(to).await?, wanted))
}

/// Like [`load`], then builds. If a build fails, nothing is deployed.
async fn load_and_build(
    to: &TargetOptions,
    args: &DeployArgs,
    backups: &BackupArgs,
) -> anyhow::Result<(Client, DesiredStack)> {
    let (project, builds) = files::read_for(&args.files, Some(&args.stack))?;
    let mut wanted = desired(&args.stack, project, backups)?;
    let client = connect(to).await?;
    let built = build::all(&client, builds, &mut wanted, args.quiet).await;
    built.map_err(|error| RolloutResult::Refused(format!("{error:#}")))?;
    Ok((client, wanted))
}

async fn connect(to: &TargetOptions) -> anyhow::Result<Client> {
    let client = Client::connect(to)
        .await
        .map_err(|error| match is_unreachable(&error) {
            true => RolloutResult::NoAnswer(format!("{error:#}")),
            false => RolloutResult::Refused(format!("{error:#}")),
        })?;
    Ok(client)
}

/// Returns the final message of a deploy.
fn summary(end: &RolloutResult) -> String {
    match end {
        RolloutResult::Converged => "all services run as asked for".to_owned(),
        RolloutResult::NothingToDo => "nothing to do: the stack matches its files".to_owned(),
        end => end.text(),
    }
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
