//! Gives the releases of each stack their turns, and decides their results. Pure.
//!
//! The client of a deploy holds a lease while it builds, and then submits the new specs. The leader applies them, judges the
//! services, and rolls an atomic release back if one has failed. So the result does not depend on the client.

mod crashes;
mod files;
pub(crate) mod forward;
pub(crate) mod history;
pub(crate) mod migrations;
pub(crate) mod refresh;
mod removal;
pub(crate) mod requests;
pub(crate) mod rollback;
#[cfg(test)]
mod tests;
mod verdict;
pub(crate) mod volumes;

use std::sync::Arc;
use std::time::Duration;

use skep_proto::level::Feature;
use skep_proto::rollout::Request;
use skep_proto::time::ClusterTime;

use self::verdict::{Failure, Verdict};
use crate::decision::{Decisions, Observations};
use crate::record::encode_entry;
use crate::state::stacks::{Phase, Release, StackRecord, Version};
use crate::state::{Change, Entry, State};

/// A client that is silent for this long has lost its turn. It tries as long to find a leader.
const LEASE: Duration = Duration::from_secs(15);
/// The same while it has changed nothing and nobody waits. A client may be busy with the context of a build.
const IDLE_LEASE: Duration = Duration::from_secs(600);
/// How long the next release waits for a rollout that has no client, if that is atomic or a rollback.
const UNATTENDED_WAIT: Duration = Duration::from_secs(300);

pub(crate) fn decide(state: &State, observed: &Observations, decisions: &mut Decisions) {
    for stack in state.busy_stacks() {
        let mut pass = Pass {
            state,
            observed,
            decisions,
        };
        if let Some(entry) = pass.advance(stack) {
            decisions.propose("stacks", entry);
        }
    }
}

/// The most bytes of changes in one entry, unless one alone has more. The record of the release needs the rest.
const BATCH_BYTES: usize = 96 << 10;

/// The changes of one entry. An entry for each would repeat the record of the release, and wake all watchers of the stack.
#[derive(Default)]
struct Batch {
    changes: Vec<Change>,
    bytes: usize,
}

impl Batch {
    /// Adds a change to `state`, and returns whether it fits.
    fn add(&mut self, state: &State, change: Change) -> bool {
        self.count(state, &change);
        let fits = self.changes.is_empty() || !self.is_full();
        self.changes.extend(fits.then_some(change));
        fits
    }

    fn add_all(&mut self, state: &State, changes: Vec<Change>) {
        for change in &changes {
            self.count(state, change);
        }
        self.changes.extend(changes);
    }

    fn count(&mut self, state: &State, change: &Change) {
        self.bytes += encode_entry(&Entry::new(vec![state.compacted(change.clone())])).len();
    }

    fn is_full(&self) -> bool {
        self.bytes > BATCH_BYTES
    }
}

struct Pass<'a> {
    state: &'a State,
    observed: &'a Observations,
    decisions: &'a mut Decisions,
}

impl Pass<'_> {
    fn advance(&mut self, stack: &str) -> Option<Entry> {
        let releases = self.state.releases(stack);
        let mut queue = releases
            .iter()
            .filter(|release| release.phase == Phase::Queued);
        let next = queue.clone().next();
        if let Some(abandoned) =
            queue.find(|release| release.spec.refreshes.is_none() && self.is_silent(release, LEASE))
        {
            return Some(self.close(Release::clone(abandoned), Phase::Unchanged, Vec::new()));
        }

        let Some(active) = releases.iter().find(|release| release.is_active()) else {
            return self.start(next?);
        };
        if active.is_removal() {
            return self.remove_stack(active);
        }
        if active.phase != Phase::Applying && next.is_some_and(|next| next.is_removal()) {
            // Not even a migration is waited for, since its service goes too.
            return Some(self.close(Release::clone(active), Phase::Superseded, Vec::new()));
        }
        if active.submitted && active.phase != Phase::RollingBack && active.error.is_empty() {
            if let Some(failure) = crashes::find(self.state, active) {
                return Some(self.fail(active, failure));
            }
            if let Some(entry) = self.roll_forward(active) {
                return Some(entry);
            }
        }
        if active.phase == Phase::Applying {
            let ended = active.submitted.then(|| self.verify(active, false));
            return ended
                .flatten()
                .or_else(|| self.expire(active, next.is_some()));
        }

        let must_finish = active.spec.atomic
            || active.spec.refreshes.is_some()
            || active.phase == Phase::RollingBack;
        let gives_way = next.is_some_and(|next| {
            !must_finish || self.has_come(next.requested.max(active.renewed).after(UNATTENDED_WAIT))
        });
        if active.phase == Phase::Verifying {
            return self.verify(active, gives_way);
        }
        self.roll_back(active).or_else(|| {
            gives_way.then(|| self.close(Release::clone(active), Phase::Superseded, Vec::new()))
        })
    }

    fn has_come(&mut self, at: ClusterTime) -> bool {
        if at > self.observed.now {
            self.decisions.wake(at);
        }
        at <= self.observed.now
    }

    fn is_silent(&mut self, release: &Release, lease: Duration) -> bool {
        // No client could renew its lease during the election.
        let since = release.renewed.max(self.observed.liveness.leading_since);
        self.has_come(since.after(lease))
    }

    fn start(&mut self, queued: &Release) -> Option<Entry> {
        if migrations::running(self.state, queued).is_some() {
            return None;
        }
        let mut release = queued.clone();
        release.before = history::versions(self.state, queued);
        if release.spec.refreshes.is_some() {
            refresh::submit(self.state, &mut release);
        }
        release.phase = match release.spec.rollback_to {
            Some(_) => Phase::RollingBack,
            None => Phase::Applying,
        };

        let earlier = history::of(self.state, &release.spec.stack);
        let needs_baseline =
            earlier.is_empty() && !release.before.is_empty() && !release.is_removal();
        let baseline = needs_baseline.then(|| history::baseline(&release));
        if release.spec.atomic && !(needs_baseline || self.has_fallback(&release, &earlier)) {
            // A rollback would only remove the services, and with them the logs that say why they fail.
            release.spec.atomic = false;
            release.spec.deadline = None;
        }
        if release.spec.atomic && self.state.has(Feature::Releases) {
            release.files_before = files::revisions(self.state, &release.spec.stack);
            for version in release.before.values_mut() {
                let service = self.state.service(version.id);
                version.is_failing = service.is_some_and(|service| {
                    !matches!(
                        self.judge_service(service, Request::NEWEST),
                        Verdict::Succeeded
                    )
                });
            }
        }

        let last = baseline.as_ref().or(earlier.last().copied());
        release.number = last.map_or(0, |last| last.number).saturating_add(1);

        let mut entry = entry(release, Vec::new());
        entry.changes.extend(baseline.map(put));
        Some(entry)
    }

    /// Whether the stack has worked before this release: an earlier one has succeeded, or all its services run.
    fn has_fallback(&mut self, release: &Release, earlier: &[&Release]) -> bool {
        let is_present = |(name, version): (&String, &Version)| {
            release
                .before
                .get(name)
                .is_some_and(|now| now.id == version.id)
        };
        let has_succeeded = earlier
            .iter()
            .any(|other| other.phase == Phase::Succeeded && other.services.iter().any(is_present));

        let state = self.state;
        let mut services = state.stack_services(&release.spec.stack);
        has_succeeded
            || !release.before.is_empty()
                && services.all(|service| {
                    matches!(
                        self.judge_service(service, Request::NEWEST),
                        Verdict::Succeeded
                    )
                })
    }

    /// Records a failure at once: it may not last until the migrations have ended.
    fn fail(&self, release: &Release, failure: Failure) -> Entry {
        let failed = Release {
            phase: Phase::Verifying,
            error: failure.text,
            failure: failure
                .rollout
                .filter(|_| self.state.has(Feature::Releases)),
            ..release.clone()
        };
        entry(failed, Vec::new())
    }

    /// Takes a release over from a client that is gone.
    fn expire(&mut self, release: &Release, is_awaited: bool) -> Option<Entry> {
        let has_expired = self.is_silent(release, LEASE)
            && (is_awaited
                || release.submitted
                || history::has_changed(self.state, release)
                || files::have_changed(self.state, release)
                || self.is_silent(release, IDLE_LEASE));
        has_expired.then(|| entry(requests::unattended(self.state, release), Vec::new()))
    }

    fn verify(&mut self, release: &Release, gives_way: bool) -> Option<Entry> {
        let verdict = match self.judge(release) {
            Verdict::Failed(failure) if release.error.is_empty() => {
                return Some(self.fail(release, failure));
            }
            verdict => verdict,
        };
        let is_failed = matches!(verdict, Verdict::Failed(_) | Verdict::Incomplete(_));
        let has_changed = history::has_changed(self.state, release)
            || is_failed && files::have_changed(self.state, release);
        let may_be_recorded = release.spec.prune
            || release.applied < release.staged
            || history::follows_failure(self.state, release);
        if (is_failed || !may_be_recorded) && !has_changed {
            return Some(self.close(release.clone(), Phase::Unchanged, Vec::new()));
        }
        if matches!(verdict, Verdict::Pending) && !gives_way {
            return None;
        }

        // No migration outlives its release, and no rollback restarts the database beneath one.
        let withdrawals = self.end_migrations(release)?;
        let release = release.clone();
        if !withdrawals.is_empty() {
            return Some(entry(release, withdrawals));
        }

        Some(match verdict {
            Verdict::Pending => self.close(release, Phase::Superseded, Vec::new()),
            Verdict::Succeeded => self.succeed(release),
            Verdict::Failed(_) if release.spec.atomic && !self.is_left_to_user(&release) => {
                let phase = Phase::RollingBack;
                entry(Release { phase, ..release }, Vec::new())
            }
            Verdict::Failed(_) => self.close(release, Phase::Failed, Vec::new()),
            Verdict::Incomplete(error) => {
                self.close(Release { error, ..release }, Phase::Failed, Vec::new())
            }
        })
    }

    fn succeed(&self, mut release: Release) -> Entry {
        let left_over = release
            .before
            .keys()
            .filter(|name| release.spec.prune && release.member(name).is_none());
        let left_over = Vec::from_iter(left_over.cloned());
        if left_over.is_empty()
            && !history::follows_failure(self.state, &release)
            && !history::has_changed(self.state, &release)
        {
            return self.close(release, Phase::Unchanged, Vec::new());
        }

        release.services = history::versions(self.state, &release);
        release.services.retain(|name, _| !left_over.contains(name));
        let removals = self.remove(&mut release, left_over);
        self.close(release, Phase::Succeeded, removals)
    }

    /// Returns the changes that remove services, each with its jobs.
    fn remove(&self, release: &mut Release, names: Vec<String>) -> Vec<Change> {
        let mut changes = Vec::new();
        for name in names {
            let Some(service) = history::service(self.state, release, &name) else {
                continue;
            };
            changes.extend(crate::jobs::removal(self.state, service, self.observed.now));
            release.removed.push(name);
        }
        changes
    }

    fn close(&self, mut release: Release, phase: Phase, changes: Vec<Change>) -> Entry {
        release.phase = phase;
        release.renewed = self.observed.now;
        release.before.clear();
        release.files_before.clear();
        if phase == Phase::Unchanged {
            release.number = 0;
        }

        let deletions = history::trim(self.state, &release);
        entry(release, changes).with(deletions)
    }
}

fn put(release: Release) -> Change {
    StackRecord::Release(Arc::new(release)).into_change()
}

fn entry(release: Release, mut changes: Vec<Change>) -> Entry {
    let by = release.spec.by.clone();
    changes.push(put(release));
    Entry {
        by,
        ..Entry::atomic(changes)
    }
}
