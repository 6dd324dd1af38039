//! Follows the updates that the rotation of a secret or config has started.

use std::process::ExitCode;

use anyhow::Context;
use skep_deploy::query;
use skep_deploy::rollout::{result_of_error, worst};
use skep_proto::file::FileId;
use skep_proto::file::uses;
use skep_proto::rollout::Request;
use skep_proto::service::{PreUpdateJob, Revision, Service};
use skep_proto::wire;

use crate::commands::client::{Client, is_not_found};
use crate::commands::watch::{self, args::WaitArgs};
use crate::output;

/// Reports the outcome of each update, and returns the highest exit code. If detached, it only names the updates.
pub(super) async fn follow(
    client: &Client,
    rotation: &wire::RotateFileAnswer,
    wait: WaitArgs,
) -> anyhow::Result<ExitCode> {
    let file = FileId::try_from(rotation.id.clone().context("the response has no ID")?)?;
    let (mut updated, mut results) = (Vec::new(), Vec::new());
    // The outcome of a job that runs before an update is part of the update's.
    let is_job_before = |name: &str| {
        let of = name.strip_suffix(PreUpdateJob::SUFFIX);
        of.is_some_and(|of| rotation.services.iter().any(|other| other == of))
    };
    for name in rotation.services.iter().filter(|name| !is_job_before(name)) {
        match query::service(client, name).await {
            Ok(service) if rolls_out(&service, file, rotation.revision) => {
                let is_old_news = rotation.unchanged && service.unfinished().is_none();
                updated.extend((!is_old_news).then_some(name));
            }
            Err(error) if !is_not_found(&error) && !wait.detach => {
                let result = result_of_error(&error).of(name);
                // The worst of all results gives the exit code.
                let _ = watch::report(name, &result, wait)?;
                results.push(result);
            }
            _ => {}
        }
    }

    for name in updated {
        if wait.detach {
            output::notice(&format!(
                "{name} gets new tasks; wait for them with: skep rollout status {name}"
            ));
            continue;
        }
        if !wait.quiet {
            output::notice(&format!("Waiting for the update of {name}"));
        }
        // A later revision has the content too, so its outcome is that of the rotation.
        results.push(watch::result(client, name, Request::NEWEST, wait).await?);
    }
    Ok(ExitCode::from(worst(results).code()))
}

/// Whether the last update of a service brings its tasks this content, or is the rollback of one that did.
fn rolls_out(service: &Service, file: FileId, content: u64) -> bool {
    let has_content =
        |revision: &Revision| uses(&revision.spec.task).any(|used| used == (file, Some(content)));
    let Some(update) = &service.update else {
        // A job has no update. It runs again with its new revision, unless it has a schedule.
        let newest = [service.revision.saturating_sub(1), service.revision];
        let has = newest.map(|number| service.kept(number).map(has_content));
        return service.spec.mode.is_job()
            && !service.spec.is_scheduled()
            && has == [Some(false), Some(true)];
    };
    let revisions = [update.from, update.to].map(|number| service.kept(number));
    match revisions.map(|revision| revision.is_some_and(has_content)) {
        [false, has_now] => has_now,
        [true, false] => update.state.rolls_back(),
        // A rollback that keeps the content rolls it out, unless the version that it returns to had it already.
        [true, true] => {
            let earlier = service.history.iter().filter(|it| it.number < update.to);
            update.state.rolls_back()
                && earlier
                    .filter(|it| !service.is_abandoned(it))
                    .all(|it| !has_content(it))
        }
    }
}
