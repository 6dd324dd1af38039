//! The client's side of a release: waits for its turn, keeps the lease, and reports the managers' verdict.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use skep_client::{Client, Code, RpcError, rpc};
use skep_proto::level::{self, Feature, UpgradeNeeded};
use skep_proto::wire;
use skep_proto::wire::{ReleasePhase, ReleaseStep};

use super::call::{rejected, result_of_call, result_of_failure};
use super::options::{DeployOptions, ReleaseOptions};
use super::session::Session;
use crate::rollout::RolloutResult;
use crate::stack::desired::{Condition, Dependency, DesiredStack};

/// A lease lasts 15 s.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// The characters of a failure that the history shows. The user gets all of it.
const SUMMARY_LENGTH: usize = 500;
const DATA_NOTE: &str =
    "Note: a rollback runs no migration and restores no data; what a migration has changed stays";

/// The right to change a stack. It expires soon after its holder is gone.
pub struct Turn<'a> {
    session: Session<'a>,
    stack: String,
    id: Vec<u8>,
    number: u64,
    deadline: Option<Instant>,
}

/// Returns what the managers know of a stack's releases; nothing if the token may not read that. The plan then gives the
/// more exact refusal.
///
/// # Errors
/// Fails if no manager responds.
pub async fn history(client: &Client, stack: &str) -> anyhow::Result<wire::ListReleasesResponse> {
    let request = wire::ListReleasesRequest {
        stack: stack.to_owned(),
        ..Default::default()
    };
    match client.call(rpc::LIST_RELEASES, &request).await {
        Err(error) if error.code == Code::PermissionDenied => Ok(wire::ListReleasesResponse {
            takes_deploys: true,
            ..Default::default()
        }),
        history => history.map_err(rejected),
    }
}

/// A leader of the previous release would leave the services to the client.
pub(super) fn check_level(history: &wire::ListReleasesResponse) -> anyhow::Result<()> {
    if history.takes_deploys {
        return Ok(());
    }
    Err(RolloutResult::Refused(UpgradeNeeded(Feature::Releases).to_string()).into())
}

/// Returns the number of the stack's last release, unless one is under way or has left the stack in doubt.
pub(super) async fn settled_release(
    session: Session<'_>,
    stack: &str,
) -> anyhow::Result<Option<u64>> {
    let history = history(session.client, stack).await?;
    check_level(&history)?;
    let last = history.releases.last();
    let is_in_doubt = last.is_some_and(|last| {
        matches!(
            last.phase(),
            ReleasePhase::Failed | ReleasePhase::Superseded
        )
    });
    Ok((!history.is_busy && !is_in_doubt).then(|| last.map_or(0, |last| last.number)))
}

impl<'a> Turn<'a> {
    pub(super) fn of(
        session: Session<'a>,
        stack: &str,
        id: Vec<u8>,
        deadline: Option<Instant>,
    ) -> Self {
        Self {
            session,
            stack: stack.to_owned(),
            id,
            number: 0,
            deadline,
        }
    }

    /// Returns the turn of a deploy that was dropped or has timed out, if it had asked for one.
    pub fn resume(
        session: Session<'a>,
        stack: &str,
        release: &ReleaseOptions,
        deadline: Option<Instant>,
    ) -> Option<Self> {
        Some(Self::of(
            session,
            stack,
            release.begun.get()?.clone(),
            deadline,
        ))
    }

    /// Waits until the earlier releases of the stack have ended.
    ///
    /// # Errors
    /// Fails if the release is refused, or the deadline passes first.
    pub async fn take(
        session: Session<'a>,
        desired: &DesiredStack,
        options: DeployOptions<'_>,
        release: &ReleaseOptions,
    ) -> anyhow::Result<Self> {
        check_level(&history(session.client, &desired.stack).await?)?;
        let migrations = desired.migrations();
        let optional = desired.optional_services();
        let members = desired.services.iter().map(|service| {
            let positions = |is_listed: fn(&Dependency) -> bool| {
                let listed = (0..)
                    .zip(&service.after)
                    .filter(|(_, needed)| is_listed(needed));
                listed.map(|(position, _)| position).collect()
            };
            wire::ReleaseMember {
                name: service.spec.name.clone(),
                depends_on: service
                    .after
                    .iter()
                    .map(|needed| needed.service.clone())
                    .collect(),
                is_migration: migrations.contains(&service.spec.name),
                is_optional: optional.contains(&service.spec.name),
                build: release.builds.get(&service.spec.name).cloned(),
                healthy: positions(|needed| needed.condition == Condition::Healthy),
                completed: positions(|needed| needed.condition == Condition::Completed),
                optional: positions(|needed| !needed.is_required),
            }
        });
        let timeout = options
            .deadline
            .map(|end| end.saturating_duration_since(Instant::now()));
        let request = wire::BeginReleaseRequest {
            stack: desired.stack.clone(),
            why: release.reason.clone(),
            commit: release.commit.clone(),
            members: members.collect(),
            atomic: release.asks_for_rollback(),
            prune: options.prune && release.asks_for_rollback(),
            client_level: level::KNOWN,
            timeout_ms: timeout.map(wire::millis),
            ..Default::default()
        };

        let response = session.client.call(rpc::BEGIN_RELEASE, &request).await;
        let id = response.map_err(rejected)?.release;
        release.begun.get_or_init(|| id.clone());

        let mut turn = Self::of(session, &desired.stack, id, options.deadline);
        let started = turn.wait_in_queue().await?;
        turn.number = started.number;
        release
            .has_no_fallback
            .get_or_init(|| started.has_no_fallback);
        Ok(turn)
    }

    pub(super) fn id(&self) -> Vec<u8> {
        self.id.clone()
    }

    /// Waits a little for a change of the release, and returns it.
    pub(super) async fn next(&self, seen: &wire::Release) -> anyhow::Result<wire::Release> {
        let request = wire::AdvanceReleaseRequest {
            stack: self.stack.clone(),
            release: self.id(),
            wait_while: seen.phase,
            seen_version: Some(seen.version),
            ..Default::default()
        };
        self.session
            .client
            .call(rpc::ADVANCE_RELEASE, &request)
            .await
            .map_err(rejected)
    }

    /// Returns the release as it is now.
    pub(super) async fn read(&self) -> anyhow::Result<wire::Release> {
        self.advance(ReleaseStep::Unspecified, "", ReleasePhase::Unspecified)
            .await
            .map_err(rejected)
    }

    /// Whether no other release has come since the one with this number.
    pub(super) fn follows(&self, number: u64) -> bool {
        self.number == number.saturating_add(1)
    }

    async fn advance(
        &self,
        step: ReleaseStep,
        error: &str,
        wait_while: ReleasePhase,
    ) -> Result<wire::Release, RpcError> {
        let request = wire::AdvanceReleaseRequest {
            stack: self.stack.clone(),
            release: self.id(),
            step: step.into(),
            error: error.chars().take(SUMMARY_LENGTH).collect(),
            wait_while: wait_while.into(),
            ..Default::default()
        };
        self.session
            .client
            .call(rpc::ADVANCE_RELEASE, &request)
            .await
    }

    /// Waits a little for the end of a phase, and says what the release waits for unless that is `shown`.
    pub(super) async fn poll(
        &self,
        phase: ReleasePhase,
        shown: &mut String,
    ) -> anyhow::Result<wire::Release> {
        let release = self
            .advance(ReleaseStep::Unspecified, "", phase)
            .await
            .map_err(rejected)?;
        if !release.waits_for.is_empty() && release.waits_for != *shown {
            self.session
                .observer
                .notice(&format!("Waiting for {}", release.waits_for));
            shown.clone_from(&release.waits_for);
        }
        Ok(release)
    }

    pub(super) fn is_late(&self) -> bool {
        self.deadline.is_some_and(|end| Instant::now() >= end)
    }

    pub(super) async fn wait_in_queue(&self) -> anyhow::Result<wire::Release> {
        let mut shown = String::new();
        loop {
            let release = self.poll(ReleasePhase::Queued, &mut shown).await?;
            match release.phase() {
                ReleasePhase::Queued if self.is_late() => {
                    self.cancel().await;
                    return Err(RolloutResult::TimedOut(format!(
                        "no service was changed; it was waiting for {shown}"
                    ))
                    .into());
                }
                ReleasePhase::Queued => {}
                ReleasePhase::Unchanged => return Err(lost().into()),
                _ => return Ok(release),
            }
        }
    }

    /// Renews the turn while `work` runs.
    ///
    /// # Errors
    /// Fails if `work` does, or the turn has expired.
    pub async fn hold<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        match select(Box::pin(work), Box::pin(self.until_lost())).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(lost().into()),
        }
    }

    async fn until_lost(&self) {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            // The work itself reports a cluster that does not respond.
            let release = self.read().await;
            if release.is_ok_and(|release| {
                !release.is_submitted && release.phase() != ReleasePhase::Applying
            }) {
                return;
            }
        }
    }

    /// Starts the removal of the stack's services, and perhaps of its volumes, which goes on without its client.
    pub(super) async fn start_removal(&self, delete_volumes: bool) -> anyhow::Result<()> {
        let request = wire::AdvanceReleaseRequest {
            stack: self.stack.clone(),
            release: self.id(),
            step: ReleaseStep::Submit.into(),
            delete_volumes,
            ..Default::default()
        };
        let started = self.session.client.call(rpc::ADVANCE_RELEASE, &request);
        let release = started.await.map_err(rejected)?;
        anyhow::ensure!(release.phase() == ReleasePhase::Applying, lost());
        Ok(())
    }

    /// Gives the turn up. That stops a deploy which has not reached all services.
    pub async fn cancel(&self) {
        // If this fails, the lease expires.
        drop(
            self.advance(ReleaseStep::Finish, "", ReleasePhase::Unspecified)
                .await,
        );
    }

    /// Leaves a release that has not ended, with what the client has seen, and returns the result of the deploy.
    pub async fn finish(&self, seen: RolloutResult, atomic: bool) -> RolloutResult {
        use RolloutResult::{Begun, NoAnswer, RolledBack, Superseded, TimedOut};

        // The leader goes on, or the lease expires.
        if matches!(seen, NoAnswer(_)) {
            return seen;
        }
        let error = match &seen {
            // These do not tell whether the services run.
            Superseded(_) => String::new(),
            TimedOut(_) if !atomic => String::new(),
            _ if seen.code() == 0 => String::new(),
            RolledBack(why) | RolloutResult::Paused(why) | RolloutResult::Stuck(why) => why.clone(),
            failure => failure.text(),
        };
        let wait_while = match seen {
            Begun | TimedOut(_) => ReleasePhase::Unspecified,
            _ => ReleasePhase::Verifying,
        };

        let finished = self.advance(ReleaseStep::Finish, &error, wait_while).await;
        match finished {
            _ if !atomic => seen,
            Ok(release) => self
                .verdict(release, seen)
                .await
                .unwrap_or_else(result_of_failure),
            Err(error) => result_of_call(&error),
        }
    }

    /// Follows a release that the managers have taken over. `unchanged` is the result if it has changed nothing.
    pub(super) async fn verdict(
        &self,
        mut release: wire::Release,
        unchanged: RolloutResult,
    ) -> anyhow::Result<RolloutResult> {
        let mut shown = String::new();
        let mut announced = BTreeSet::new();
        loop {
            for (act, names) in [
                ("Rolling back", &release.restored),
                ("Removing", &release.removed),
            ] {
                for name in names
                    .iter()
                    .filter(|name| announced.insert((*name).clone()))
                {
                    self.session.announce(act, "service", name)?;
                }
            }
            if !matches!(
                release.phase(),
                ReleasePhase::Verifying | ReleasePhase::RollingBack
            ) || self.is_late()
            {
                break;
            }
            release = self.poll(release.phase(), &mut shown).await?;
        }

        for name in &release.kept {
            self.session.observer.notice(&format!(
                "Warning: service {name} is not part of the earlier release, but stays because it may have data in an \
                 anonymous volume; to remove both: skep service rm {name}"
            ));
        }
        for note in &release.notes {
            self.session.observer.notice(&format!("Note: {note}"));
        }
        if release.rollback_to.is_some() || release.phase() == ReleasePhase::RolledBack {
            self.session.observer.notice(DATA_NOTE);
        }
        let history = format!("skep stack history {}", self.stack);
        let error = release.error.trim_start_matches("timed out: ");
        Ok(match release.phase() {
            ReleasePhase::Succeeded if unchanged.code() != 0 => RolloutResult::Converged,
            ReleasePhase::Succeeded | ReleasePhase::Unchanged => unchanged,
            ReleasePhase::RolledBack => {
                RolloutResult::RolledBack(format!("the whole stack, because of {error}"))
            }
            // Nothing was taken back, so what the client has seen still holds.
            ReleasePhase::Failed
                if release.restored.is_empty()
                    && matches!(
                        unchanged,
                        RolloutResult::Paused(_) | RolloutResult::Unschedulable(_)
                    ) =>
            {
                unchanged
            }
            ReleasePhase::Failed => RolloutResult::Stuck(release.error),
            ReleasePhase::Superseded => {
                RolloutResult::Superseded(format!("by a later release; see: {history}"))
            }
            _ if error.is_empty() => {
                RolloutResult::TimedOut(format!("the managers continue; see: {history}"))
            }
            _ => RolloutResult::TimedOut(format!(
                "{error}; the managers roll the stack back; see: {history}"
            )),
        })
    }
}

fn lost() -> RolloutResult {
    RolloutResult::Superseded(
        "this command lost its turn, because it was out of contact with the managers; run it again"
            .to_owned(),
    )
}
