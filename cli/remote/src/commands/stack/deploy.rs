//! `skep stack deploy` and `rm`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use skep_client::{Code, RpcError};
use skep_deploy::rollout::RolloutResult;
use skep_deploy::stack::apply::{
    self, DeployOptions, ImageOptions, ReleaseOptions, Removal, ResolveImage, Session, Turn,
    result_of_failure,
};
use skep_deploy::stack::{DesiredStack, Plan, Project, ServiceBuild, Step};
use skep_proto::option::{BACKUP, BACKUP_KEEP};
use skep_proto::spec::ServiceSpec;
use skep_proto::wire::ListReleasesResponse;

use super::args::{BackupArgs, DeployArgs, OriginArgs, ResolveArg, RmArgs};
use super::connection::connect;
use super::display::DeployProgress;
use super::rebuild::Loaded;
use super::{build, build_order, cancel, files, hints, promotion, rebuild, volumes};
use crate::commands::client::Client;
use crate::commands::objects::for_each;
use crate::commands::service::{NetworkNames, differences};
use crate::commands::watch::args::OutputArg;
use crate::commands::{deadline, route};
use crate::endpoint::TargetOptions;
use crate::{login, output};

/// The exit code of `--plan` if there are changes.
pub(super) const WOULD_CHANGE: u8 = 2;
/// Where GitHub, GitLab and Jenkins name the commit of a job.
const COMMIT_VARIABLES: [&str; 3] = ["GITHUB_SHA", "CI_COMMIT_SHA", "GIT_COMMIT"];
/// The least time that the rollback of an atomic deploy gets after `--timeout`.
const MIN_ROLLBACK_WAIT: Duration = Duration::from_secs(60);
/// How long a cancelled deploy tries to give its turn up.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `skep stack deploy`.
///
/// # Errors
/// Fails if the output cannot be written.
pub(crate) async fn run(to: &TargetOptions, args: DeployArgs) -> anyhow::Result<ExitCode> {
    if args.plan {
        return plan(to, args).await;
    }

    let options = DeployOptions {
        prune: args.prune,
        images: image_options(&args.origin),
        detach: args.detach,
        deadline: deadline::after(args.timeout),
    };

    let progress = DeployProgress::new(args.quiet, args.output);
    // An invalid stack is rejected without a cluster.
    let Loaded {
        project,
        mut builds,
        sections,
        listed,
    } = match before_changes(options, rebuild::load(to, &args)).await {
        Ok(loaded) => loaded,
        Err(error) => {
            let stack = args.stack.unwrap_or_default();
            return report(&progress, &stack, &result_of_failure(error));
        }
    };
    let Some(stack) = &project.name else {
        return Ok(files::unnamed());
    };

    let mut unbuilt = Vec::new();
    let work = async {
        let mut wanted = desired(stack, project.clone(), &args.backups)?;
        let client = before_changes(options, connect(to)).await?;
        let mut reasons = Vec::new();
        let mut options = options;
        if let Some(source) = &args.origin.images_from {
            let builds = std::mem::take(&mut builds);
            let taken = promotion::take_images(&client, source, &builds, &mut wanted);
            reasons.push(before_changes(options, taken).await?);
        } else if promotion::keep_images(&listed, &sections, &mut wanted)? {
            options.images.source = Some(stack);
        } else {
            unbuilt = hints::unbuilt_images(&project, &wanted);
        }
        reasons.extend(args.reason.clone());
        let mut release = release_options(&args, reasons.join(": "));
        release.builds = promotion::settings(stack, &builds);

        let session = Session {
            client: &client,
            observer: &progress,
        };
        let deploying =
            build_and_release(&client, session, &args, wanted, builds, options, &release);
        let end = cancel::on_signal(Box::pin(deploying)).await;
        if end.is_err() {
            give_up_turn(session, stack, &release).await;
        }
        anyhow::Ok(end)
    };

    let end = match work.await {
        Ok(Ok(end)) => end.unwrap_or_else(result_of_failure),
        Ok(Err(cancelled)) => return Ok(ExitCode::from(cancelled.code)),
        Err(error) => result_of_failure(error),
    };
    progress.finish(
        stack,
        &end,
        &hints::with_build_advice(&end, summary(&end), &unbuilt),
    )?;
    Ok(ExitCode::from(end.code()))
}

/// If this fails, the turn expires.
async fn give_up_turn(session: Session<'_>, stack: &str, release: &ReleaseOptions) {
    if let Some(turn) = Turn::resume(session, stack, release, None) {
        let cancelled = tokio::time::timeout(CANCEL_TIMEOUT, turn.cancel());
        cancelled.await.unwrap_or_default();
    }
}

/// Prints the result of a command, and returns its exit code.
fn report(progress: &DeployProgress, stack: &str, end: &RolloutResult) -> anyhow::Result<ExitCode> {
    progress.finish(stack, end, &summary(end))?;
    Ok(ExitCode::from(end.code()))
}

async fn build_and_release(
    client: &Client,
    session: Session<'_>,
    args: &DeployArgs,
    mut wanted: DesiredStack,
    builds: Vec<ServiceBuild>,
    options: DeployOptions<'_>,
    release: &ReleaseOptions,
) -> anyhow::Result<RolloutResult> {
    let mut turn = None;
    if !builds.is_empty() {
        let taken = before_changes(options, Turn::take(session, &wanted, options, release)).await?;
        before_changes(
            options,
            build_in_turn(
                client,
                session,
                &taken,
                builds,
                &mut wanted,
                options,
                args.quiet,
            ),
        )
        .await?;
        turn = Some(taken);
    }
    if args.prune {
        let kept = Vec::from_iter(
            wanted
                .services
                .iter()
                .map(|service| service.spec.name.as_str()),
        );
        route::warn_of_stack_removal(client, &wanted.stack, &kept).await;
    }
    let end = deadline::limit(
        options.deadline,
        apply::deploy(session, &wanted, options, release, turn),
    )
    .await;
    let end = end.unwrap_or_else(|| RolloutResult::TimedOut(deadline::UNCONFIRMED.to_owned()));

    // The timeout has started a rollback, and the job has to learn whether that succeeds.
    let later = Instant::now().checked_add(args.timeout.unwrap_or_default().max(MIN_ROLLBACK_WAIT));
    if release.is_atomic()
        && matches!(end, RolloutResult::TimedOut(_))
        && let Some(turn) = Turn::resume(session, &wanted.stack, release, later)
    {
        let verdict = deadline::limit(later, Box::pin(turn.finish(end.clone(), true))).await;
        return Ok(verdict.unwrap_or(end));
    }
    Ok(end)
}

fn release_options(args: &DeployArgs, reason: String) -> ReleaseOptions {
    let from_ci = || {
        COMMIT_VARIABLES
            .iter()
            .find_map(|name| std::env::var(name).ok())
    };
    let commit = args.commit.clone().or_else(from_ci).unwrap_or_default();
    ReleaseOptions::new(args.atomic.unwrap_or(true), reason, commit)
}

/// Runs a step that changes no service within the deadline.
async fn before_changes<T>(
    options: DeployOptions<'_>,
    step: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let late = "the stack was still being loaded or built; no service was changed";
    deadline::limit(options.deadline, Box::pin(step))
        .await
        .ok_or_else(|| RolloutResult::TimedOut(late.to_owned()))?
}

/// If a build fails, nothing is deployed.
async fn build_in_turn(
    client: &Client,
    session: Session<'_>,
    turn: &Turn<'_>,
    builds: Vec<ServiceBuild>,
    wanted: &mut DesiredStack,
    options: DeployOptions<'_>,
    quiet: bool,
) -> anyhow::Result<()> {
    let building = build::all(client, builds.clone(), wanted, quiet);
    let Err(error) = turn.hold(building).await else {
        return Ok(());
    };
    turn.cancel().await;

    // A build knows only of its own names. The leader names all that the token lacks for the deploy.
    let cause = error.downcast_ref::<RpcError>();
    if cause.is_some_and(|cause| cause.code == Code::PermissionDenied) {
        let services = builds.iter().map(|build| &build.service);
        let unbuilt = Vec::from_iter(services.map(|key| format!("{}_{key}", wanted.stack)));
        let images = ImageOptions {
            unbuilt: &unbuilt,
            builds: &builds,
            bases: &build_order::bases(&builds),
            ..options.images
        };
        apply::compare(session, wanted, options.prune, images).await?;
    }
    Err(RolloutResult::Refused(format!("{error:#}")).into())
}

/// Prints what would change, and the image tags that now resolve to another digest. A service without `image` can only be
/// built.
async fn plan(to: &TargetOptions, args: DeployArgs) -> anyhow::Result<ExitCode> {
    let prunes_first = args.prune && args.atomic == Some(false);
    let progress = DeployProgress::new(false, Some(OutputArg::Lines));
    let preview = match files::preview(&args.files, args.stack.as_deref()) {
        Ok(preview) => preview,
        Err(error) => {
            return report(
                &progress,
                &args.stack.unwrap_or_default(),
                &result_of_failure(error),
            );
        }
    };
    let Some(stack) = &preview.project.name.clone() else {
        return Ok(files::unnamed());
    };

    let finish = |end: &RolloutResult| report(&progress, stack, end);
    let differing = async {
        let mut wanted = desired(stack, preview.project, &args.backups)?;
        let client = connect(to).await?;
        let mut built = Vec::new();
        let mut images = image_options(&args.origin);
        if let Some(source) = &args.origin.images_from {
            promotion::take_images(&client, source, &preview.sections, &mut wanted).await?;
        } else if !preview.built.is_empty() {
            let listed = apply::history(&client, stack).await?;
            built = built_services(&listed, stack, &preview.built, args.build);
            if args.build != Some(true)
                && promotion::keep_images(&listed, &preview.built, &mut wanted)?
            {
                images.source = Some(stack);
            }
        }
        build::assume(&built, &mut wanted);
        let session = Session {
            client: &client,
            observer: &progress,
        };
        let images = ImageOptions {
            unbuilt: &built,
            ..images
        };
        let plan = apply::compare(session, &wanted, prunes_first, images).await?;
        anyhow::Ok(lines(&plan, args.prune, &names(&client, &plan).await?))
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

/// Returns the names of the services whose images a deploy would build.
fn built_services(
    listed: &ListReleasesResponse,
    stack: &str,
    sections: &BTreeMap<String, bool>,
    builds: Option<bool>,
) -> Vec<String> {
    let rebuilt = rebuild::services(listed, stack, sections, builds);
    let built = sections.iter().filter_map(|(key, has_image)| {
        let name = format!("{stack}_{key}");
        let needs_build = !has_image && !listed.pinned.contains_key(&name);
        (needs_build || rebuilt.contains(key)).then_some(name)
    });
    built.collect()
}

/// Waits for the release that follows the restore of another service's backup, and reports it like a deploy.
pub(crate) async fn follow_refresh(
    client: &Client,
    stack: &str,
    restore: Vec<u8>,
) -> anyhow::Result<ExitCode> {
    output::notice(&format!(
        "Running the migrations of stack {stack}, and restarting its other services"
    ));
    let progress = DeployProgress::new(false, Some(OutputArg::Lines));
    let session = Session {
        client,
        observer: &progress,
    };
    let end = apply::follow_refresh(session, stack, restore).await;
    report(&progress, stack, &end)
}

/// Runs `skep stack rm`.
pub(crate) async fn remove(client: &Client, args: RmArgs) -> anyhow::Result<ExitCode> {
    let progress = DeployProgress::new(false, Some(OutputArg::Lines));
    let session = Session {
        client,
        observer: &progress,
    };
    for_each(&args.stacks, |stack| async move {
        route::warn_of_stack_removal(client, &stack, &[]).await;
        let removal = if args.volumes {
            volumes::confirm(client, &stack).await?
        } else if args.detach {
            Removal::Detached
        } else {
            Removal::KeepingVolumes
        };
        apply::remove(session, &stack, removal).await
    })
    .await
}

fn image_options(args: &OriginArgs) -> ImageOptions<'_> {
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
        unbuilt: &[],
        builds: &[],
        bases: &[],
        source: args.images_from.as_deref(),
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
    let wanted = files::wanted(stack, &project)?;
    for warning in hints::warnings(&project.files, &wanted) {
        output::notice(&format!("Warning: {warning}"));
    }
    Ok(wanted)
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
    let changing = plan.services.iter().filter(|step| is_shown(step));
    let mut specs = Vec::new();
    for (step, present) in changing.filter_map(|step| Some((step, step.present.as_ref()?))) {
        specs.push(ServiceSpec::clone(&present.spec));
        specs.extend(plan.bind(&step.wanted, Some(present)));
    }
    NetworkNames::of(client, &specs).await
}

/// A new content has a line of its own.
fn is_shown(step: &Step) -> bool {
    !step.same
        || step
            .effect
            .as_ref()
            .is_some_and(|effect| !effect.is_only_rotated)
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
    for step in plan.services.iter().filter(|step| is_shown(step)) {
        let name = &step.wanted.spec.name;
        let Some(present) = &step.present else {
            let image = &step.wanted.spec.task.container.image;
            lines.push(format!("+ service {name} ({image})"));
            continue;
        };
        lines.push(format!("~ service {name}"));
        match plan.bind(&step.wanted, Some(present)) {
            Some(mut spec) => {
                let is_same_name =
                    spec.task.container.image.name == present.spec.task.container.image.name;
                if let Some(effect) = step.effect.as_ref().filter(|_| is_same_name) {
                    spec.task.container.image.clone_from(&effect.image);
                    spec.task.platforms.clone_from(&effect.platforms);
                }
                let differences = differences(&present.spec, &spec, names);
                lines.extend(differences.iter().map(|line| format!("    {line}")));
            }
            None => lines.push("    a network, secret or config that will be created".to_owned()),
        }
        if step.effect.as_ref().is_some_and(|effect| effect.runs_again) {
            lines.push("    runs again".to_owned());
        }
    }
    if prune {
        let left_over = plan.left_over.iter();
        lines.extend(left_over.map(|left| format!("- service {}", left.spec.name)));
    }
    lines
}
