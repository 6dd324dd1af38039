//! `skep rollout`: watches and controls service updates.

use std::process::ExitCode;

use serde::Serialize;
use skep_client::rpc;
use skep_deploy::query;
use skep_deploy::rollout::{RolloutResult, result_of_error};
use skep_proto::rollout::{Request, RequestKind};
use skep_proto::service::Service;
use skep_proto::wire;

use super::client::Client;
use super::rows::{ago, time};
use super::service::args::{
    RolloutCommand, RolloutHistoryArgs, RolloutPauseArgs, RolloutResumeArgs,
};
use super::service::{NetworkNames, differences, rollback};
use super::user::current_user;
use super::watch;
use super::watch::args::WaitArgs;
use crate::output::{self, Column};

/// Runs a `skep rollout` command.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(client: &Client, command: RolloutCommand) -> anyhow::Result<ExitCode> {
    match command {
        RolloutCommand::Status(args) => {
            let request = Request {
                revision: args.revision,
                ..Request::NEWEST
            };
            watch::rollout(client, &args.service, request, args.wait).await
        }
        RolloutCommand::Pause(args) => pause(client, args).await,
        RolloutCommand::Resume(args) => resume(client, args).await,
        RolloutCommand::Promote(args) => decide(client, args, wire::RolloutAction::Promote).await,
        RolloutCommand::Abort(args) => decide(client, args, wire::RolloutAction::Abort).await,
        RolloutCommand::Undo(args) => rollback(client, args).await,
        RolloutCommand::History(args) => history(client, args).await,
    }
}

async fn pause(client: &Client, args: RolloutPauseArgs) -> anyhow::Result<ExitCode> {
    let (service, wait) = (args.service, WaitArgs::default());
    let action = wire::RolloutAction::Pause;
    match send_action(client, &service, action, args.reason).await {
        Ok(response) if response.unchanged => {
            watch::report(&service, &RolloutResult::NothingToDo, wait)
        }
        Ok(_) => {
            output::line(&service)?;
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => watch::report(&service, &result_of_error(&error), wait),
    }
}

async fn resume(client: &Client, args: RolloutResumeArgs) -> anyhow::Result<ExitCode> {
    let (service, wait) = (args.service, args.wait);
    let action = wire::RolloutAction::Resume;
    match send_action(client, &service, action, args.reason).await {
        Ok(_) if wait.detach => {
            output::line(&service)?;
            Ok(ExitCode::SUCCESS)
        }
        Ok(_) => watch::rollout(client, &service, Request::NEWEST, wait).await,
        Err(error) => watch::report(&service, &result_of_error(&error), wait),
    }
}

/// Promotes or aborts a canary, and follows the resulting revision.
async fn decide(
    client: &Client,
    args: RolloutResumeArgs,
    action: wire::RolloutAction,
) -> anyhow::Result<ExitCode> {
    let (service, wait) = (args.service, args.wait);
    match send_action(client, &service, action, args.reason).await {
        Ok(_) if wait.detach => {
            output::line(&service)?;
            Ok(ExitCode::SUCCESS)
        }
        Ok(response) => {
            let request = Request::new(response.revision, RequestKind::Change);
            watch::rollout(client, &service, request, wait).await
        }
        Err(error) => watch::report(&service, &result_of_error(&error), wait),
    }
}

async fn send_action(
    client: &Client,
    service: &str,
    action: wire::RolloutAction,
    reason: Option<String>,
) -> anyhow::Result<wire::UpdateServiceAnswer> {
    let message = wire::ChangeRolloutRequest {
        reference: service.to_owned(),
        action: action.into(),
        by: current_user(),
        why: reason.unwrap_or_default(),
        revision: None,
        ..Default::default()
    };
    Ok(client.call(rpc::CHANGE_ROLLOUT, &message).await?)
}

/// A revision in a list.
#[derive(Serialize, Debug)]
struct RevisionRow {
    /// The revision number.
    revision: String,
    /// `current`, `abandoned`, or where the update that leads there stands.
    state: String,
    /// The creation time, in RFC 3339.
    at: String,
    /// The caller that created it.
    by: String,
    /// The recorded reason.
    why: String,
    /// Image.
    image: String,
    /// The changes from the previous revision.
    changes: Vec<String>,
}

const COLUMNS: &[Column<RevisionRow>] = &[
    ("REVISION", |row, _| row.revision.clone()),
    ("STATE", |row, _| row.state.clone()),
    ("WHEN", |row, _| ago(&row.at)),
    ("BY", |row, _| row.by.clone()),
    ("IMAGE", |row, _| row.image.clone()),
    ("REASON", |row, width| width.text(&row.why)),
];

async fn history(client: &Client, args: RolloutHistoryArgs) -> anyhow::Result<ExitCode> {
    let service = query::service(client, &args.service).await?;
    let specs = service.history.iter().map(|revision| &*revision.spec);
    let rows = rows(&service, &NetworkNames::of(client, specs).await?);
    let Some(wanted) = args.revision else {
        output::list(&rows, COLUMNS, |row| &row.revision, &args.list)?;
        return Ok(ExitCode::SUCCESS);
    };
    let found = rows
        .into_iter()
        .find(|row| row.revision == wanted.to_string());
    let row = found.ok_or_else(|| {
        let name = &service.spec.name;
        anyhow::anyhow!(
            "revision {wanted} of service \"{name}\" is not kept; list the revisions with: skep rollout history \
             {name}"
        )
    })?;
    output::objects(&[row], args.list.format)?;
    Ok(ExitCode::SUCCESS)
}

fn rows(service: &Service, names: &NetworkNames) -> Vec<RevisionRow> {
    let mut rows = Vec::new();
    let mut before = None;
    for revision in &service.history {
        let update = service.update.as_ref();
        let update = update.filter(|update| update.to == revision.number);
        let state = match update {
            Some(update) => update.state.to_string(),
            None if revision.number == service.revision => "current".to_owned(),
            None if service.is_abandoned(revision) => "abandoned".to_owned(),
            None => String::new(),
        };
        let changes = before.map(|before| differences(before, &revision.spec, names));
        rows.push(RevisionRow {
            revision: revision.number.to_string(),
            state,
            at: time(revision.at),
            by: revision.by.clone(),
            why: revision.why.clone(),
            image: revision.spec.task.container.image.name.clone(),
            changes: changes.unwrap_or_default(),
        });
        before = Some(&*revision.spec);
    }
    rows
}
