//! `skep stack history` and `rollback`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context;
use serde::Serialize;
use skep_client::rpc;
use skep_deploy::query;
use skep_deploy::rollout::RolloutResult;
use skep_deploy::stack::apply::{self, Session, result_of_failure};
use skep_proto::spec::ServiceSpec;
use skep_proto::time::WallTime;
use skep_proto::wire;

use super::args::{NamedArgs, RollbackArgs};
use super::connection::connect;
use super::deploy::WOULD_CHANGE;
use super::display::DeployProgress;
use crate::commands::client::Client;
use crate::commands::deadline;
use crate::commands::rows::{ago, time};
use crate::commands::service::{NetworkNames, differences};
use crate::endpoint::TargetOptions;
use crate::output::{self, Column};

#[derive(Serialize, Debug)]
struct ReleaseRow {
    /// The number as text, for `--quiet`.
    #[serde(skip)]
    id: String,
    release: u64,
    /// Such as `succeeded` or `rolled_back`.
    status: String,
    created: String,
    by: String,
    commit: String,
    reason: String,
    rollback_to: Option<u64>,
    /// By the service's name in the Compose file.
    revisions: BTreeMap<String, u64>,
    error: String,
}

const COLUMNS: &[Column<ReleaseRow>] = &[
    ("RELEASE", |row, _| row.id.clone()),
    ("STATUS", |row, _| row.status.replace('_', " ")),
    ("CREATED", |row, _| ago(&row.created)),
    ("BY", |row, _| row.by.clone()),
    ("COMMIT", |row, width| width.id(&row.commit)),
    ("REVISIONS", |row, width| {
        let revisions = row
            .revisions
            .iter()
            .map(|(name, revision)| format!("{name}:{revision}"));
        width.text(&Vec::from_iter(revisions).join(" "))
    }),
    ("REASON", |row, width| {
        let rollback = row
            .rollback_to
            .map(|number| format!("rollback to {number}"));
        let reason = Some(row.reason.clone()).filter(|reason| !reason.is_empty());
        width.text(&Vec::from_iter(rollback.into_iter().chain(reason)).join(": "))
    }),
    ("ERROR", |row, width| width.text(&row.error)),
];

pub(super) async fn list(client: &Client, args: NamedArgs) -> anyhow::Result<ExitCode> {
    let stack = &args.stack;
    let request = wire::ListReleasesRequest {
        stack: stack.clone(),
        ..Default::default()
    };
    let releases = client.call(rpc::LIST_RELEASES, &request).await?.releases;
    if releases.is_empty() && apply::services(client, Some(stack)).await?.is_empty() {
        anyhow::bail!("there is no stack \"{stack}\"; list the stacks with: skep stack ls");
    }

    let prefix = format!("{stack}_");
    let short = |name: &str| name.trim_prefix(&prefix).to_owned();
    let rows = releases.into_iter().map(|release| ReleaseRow {
        id: release.number.to_string(),
        release: release.number,
        status: release
            .phase()
            .as_str_name()
            .trim_start_matches("RELEASE_PHASE_")
            .to_lowercase(),
        created: time(WallTime::from_unix_millis(release.created_ms)),
        revisions: release
            .revisions
            .iter()
            .map(|(name, revision)| (short(name), *revision))
            .collect(),
        by: release.by,
        commit: release.commit,
        reason: release.why,
        rollback_to: release.rollback_to,
        error: release.error,
    });
    output::named(&Vec::from_iter(rows), COLUMNS, |row| &row.id, &args.list)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn roll_back(to: &TargetOptions, args: RollbackArgs) -> anyhow::Result<ExitCode> {
    let deadline = deadline::after(args.timeout);
    let progress = DeployProgress::new(args.quiet, args.output);
    if args.plan {
        let end = match plan(to, &args).await {
            Ok(true) => return Ok(ExitCode::from(WOULD_CHANGE)),
            Ok(false) => RolloutResult::NothingToDo,
            Err(error) => result_of_failure(error),
        };
        return report(&progress, &args.stack, &end);
    }

    let work = async {
        let client = match connect(to).await {
            Ok(client) => client,
            Err(error) => return result_of_failure(error),
        };
        let session = Session {
            client: &client,
            observer: &progress,
        };
        apply::roll_back(
            session,
            &args.stack,
            args.to,
            args.reason.as_deref().unwrap_or_default(),
            deadline,
        )
        .await
    };

    let end = deadline::limit(deadline, work).await;
    let end = end.unwrap_or_else(|| RolloutResult::TimedOut(deadline::UNCONFIRMED.to_owned()));
    report(&progress, &args.stack, &end)
}

fn report(progress: &DeployProgress, stack: &str, end: &RolloutResult) -> anyhow::Result<ExitCode> {
    let text = match end {
        RolloutResult::Converged | RolloutResult::NothingToDo => {
            "all services have the versions of that release".to_owned()
        }
        end => end.text(),
    };
    progress.finish(stack, end, &text)?;
    Ok(ExitCode::from(end.code()))
}

/// Prints what a rollback would change, and returns whether there is anything.
async fn plan(to: &TargetOptions, args: &RollbackArgs) -> anyhow::Result<bool> {
    let client = connect(to).await?;
    let plan = apply::plan_rollback(&client, &args.stack, args.to).await?;
    output::notice(&format!("A rollback returns to release {}", plan.number));

    for (name, revision) in &plan.revisions {
        let old = query::service(&client, name).await?;
        let request = wire::RollbackServiceRequest {
            reference: old.id.to_string(),
            to: Some(*revision),
            only_try: true,
            ..Default::default()
        };
        let response = client.call(rpc::ROLLBACK_SERVICE, &request).await?;
        let new = ServiceSpec::try_from(response.spec.context("the response has no spec")?)?;

        output::line(&format!("~ service {name}"))?;
        let names = NetworkNames::of(&client, [&*old.spec, &new]).await?;
        for line in differences(&old.spec, &new, &names) {
            output::line(&format!("    {line}"))?;
        }
        for warning in response.warnings {
            output::notice(&format!("Warning: {name}: {warning}"));
        }
    }
    for name in &plan.added {
        output::line(&format!("- service {name}"))?;
    }
    Ok(!plan.revisions.is_empty() || !plan.added.is_empty())
}
