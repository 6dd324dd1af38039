//! The releases of stacks, and what stack tokens are granted. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use skep_proto::file::FileKind;
use skep_proto::ids::{RequestId, ServiceId, TokenId};
use skep_proto::image::RegistryAuth;
use skep_proto::level::Feature;
use skep_proto::rollout::{OutcomeState, Until};
use skep_proto::service::Service;
use skep_proto::spec::{STACK_LABEL, ServiceSpec};
use skep_proto::time::{ClusterTime, WallTime};

use super::volumes::{Volume, aside_name};
use super::{ApplyError, State};

/// `stacks.proto` describes each. The open ones come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Phase {
    Queued,
    Applying,
    Verifying,
    RollingBack,
    Succeeded,
    Failed,
    RolledBack,
    Superseded,
    Unchanged,
}

/// A service in the files of a deploy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Member {
    pub name: String,
    pub depends_on: Vec<Dependency>,
    pub is_migration: bool,
    /// Others depend on it, and none requires it. Its failure is not rolled back with the stack.
    pub is_optional: bool,
    /// Set if the deploy builds its image: the hashes of the settings that a promotion compares, by their keys.
    pub build: Option<BTreeMap<String, u32>>,
}

/// A service that has to be ready before another one changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Dependency {
    pub name: String,
    pub until: Until,
    pub is_required: bool,
}

/// The new spec of a service, which waits for its turn in a release.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Staged {
    pub id: ServiceId,
    /// The revision that the spec is based on; `None` for a new service.
    pub base: Option<u64>,
    pub spec: Arc<ServiceSpec>,
    pub login: Option<RegistryAuth>,
    pub why: String,
    /// How often a migration runs again after a failure.
    pub retries: u32,
    pub retry_delay: Duration,
}

/// The rollout that has failed a release.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FailedRollout {
    pub service: String,
    pub state: OutcomeState,
}

/// The version of a service at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Version {
    pub id: ServiceId,
    pub revision: u64,
    /// A rollback would repeat its work.
    pub runs_once: bool,
    /// Only before a release: not all of its tasks were running.
    pub is_failing: bool,
}

/// By service name.
pub(crate) type Versions = BTreeMap<String, Version>;

/// What a client says about its release.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReleaseSpec {
    pub stack: String,
    pub by: String,
    pub created: WallTime,
    pub why: String,
    pub commit: String,
    pub atomic: bool,
    pub prune: bool,
    pub deadline: Option<ClusterTime>,
    pub rollback_to: Option<u64>,
    /// The service that has got the data of another. The leader has queued such a release, and it has no client.
    pub refreshes: Option<String>,
    /// Each after its dependencies.
    pub members: Vec<Member>,
}

/// One deploy or rollback of a stack.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Release {
    /// Only its client knows it.
    pub id: RequestId,
    /// The log index of its last change.
    pub version: u64,
    pub spec: ReleaseSpec,
    /// 0 unless it is in the history.
    pub number: u64,
    pub phase: Phase,
    pub requested: ClusterTime,
    /// When its client last renewed the lease, or when it ended.
    pub renewed: ClusterTime,
    /// Its client has handed over all that it is to do.
    pub submitted: bool,
    /// The number of its [`Staged`] services.
    pub staged: u32,
    /// How many of them have their new specs.
    pub applied: u32,
    /// The stack when its turn began.
    pub before: Versions,
    /// The newest revision of each of the stack's secrets and configs at that time.
    pub files_before: BTreeMap<(FileKind, String), u64>,
    /// What it has asked for so far.
    pub services: Versions,
    /// The revisions with which its rollback has returned services.
    pub restored: BTreeMap<String, u64>,
    pub removed: Vec<String>,
    /// The added services that its rollback has left, because they may have data.
    pub kept: Vec<String>,
    /// Of a removal: the volumes that are still to be deleted.
    pub volumes: BTreeSet<String>,
    pub error: String,
    pub failure: Option<FailedRollout>,
}

impl Release {
    pub fn queued(id: RequestId, spec: ReleaseSpec, now: ClusterTime) -> Self {
        Self {
            id,
            version: 0,
            spec,
            number: 0,
            phase: Phase::Queued,
            requested: now,
            renewed: now,
            submitted: false,
            staged: 0,
            applied: 0,
            before: Versions::new(),
            files_before: BTreeMap::new(),
            services: Versions::new(),
            restored: BTreeMap::new(),
            removed: Vec::new(),
            kept: Vec::new(),
            volumes: BTreeSet::new(),
            error: String::new(),
            failure: None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.phase < Phase::Succeeded
    }

    /// A stack has at most one active release.
    pub fn is_active(&self) -> bool {
        self.is_open() && self.phase != Phase::Queued
    }

    /// Whether all services of a deploy have their new specs.
    pub fn is_applied(&self) -> bool {
        self.submitted && self.applied == self.staged
    }

    /// Whether it removes its stack.
    pub fn is_removal(&self) -> bool {
        self.spec.prune && self.spec.members.is_empty()
    }

    /// Returns the volumes that a removal deletes, unless it has given up.
    pub fn doomed_volumes(&self) -> impl Iterator<Item = &String> {
        let is_deleting = self.is_active() && self.error.is_empty();
        self.volumes.iter().take_while(move |_| is_deleting)
    }

    pub fn member(&self, name: &str) -> Option<&Member> {
        self.spec.members.iter().find(|member| member.name == name)
    }
}

/// The rights of a stack token. The token itself is a deploy token without services, which may do nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Grant {
    /// Names, or prefixes with a final `*`.
    pub stacks: Vec<String>,
    /// What it may use outside them, as `KIND=PATTERN`.
    pub allowed: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StackRecord {
    Release(Arc<Release>),
    DeletedRelease(String, RequestId),
    Grant(TokenId, Arc<Grant>),
    /// With its release and its position there.
    Staged((RequestId, u32), Arc<Staged>),
}

/// A change to the records of stacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StackChange(pub(crate) StackRecord);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct StackTables {
    releases: OrdMap<String, Vec<Arc<Release>>>,
    /// The stacks with an open release.
    busy: OrdSet<String>,
    /// Those of a release go when its result is known.
    staged: OrdMap<(RequestId, u32), Arc<Staged>>,
    pub(super) grants: OrdMap<TokenId, Arc<Grant>>,
}

/// Returns the deploy whose files are in force after these releases, which are in the order of their numbers.
pub(crate) fn origin<'a>(history: &[&'a Release]) -> Option<&'a Release> {
    let mut newest = u64::MAX;
    for release in history.iter().rev() {
        let is_passed_over = release.number > newest
            || release.phase == Phase::RolledBack
            || release.spec.refreshes.is_some();
        match release.spec.rollback_to {
            _ if is_passed_over => {}
            Some(number) => newest = number,
            None => return Some(release),
        }
    }
    None
}

/// A job that is derived from a service has only the labels of its container.
pub(crate) fn stack_of(spec: &ServiceSpec) -> Option<&String> {
    let of_job = spec
        .task
        .container
        .labels
        .get(STACK_LABEL)
        .filter(|_| spec.mode.is_job());
    spec.labels.get(STACK_LABEL).or(of_job)
}

impl State {
    /// In the order of their requests.
    pub(crate) fn releases(&self, stack: &str) -> &[Arc<Release>] {
        self.stacks.releases.get(stack).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn release_with(&self, stack: &str, id: RequestId) -> Option<&Arc<Release>> {
        self.releases(stack).iter().find(|release| release.id == id)
    }

    /// Returns the services that a release changes, in their order.
    pub(crate) fn staged(&self, release: &Release) -> impl Iterator<Item = &Arc<Staged>> {
        let own = (release.id, 0)..(release.id, release.staged);
        self.stacks.staged.range(own).map(|(_, staged)| staged)
    }

    pub(crate) fn released_stacks(&self) -> impl Iterator<Item = &String> {
        self.stacks.releases.keys()
    }

    pub(crate) fn busy_stacks(&self) -> impl Iterator<Item = &String> {
        self.stacks.busy.iter()
    }

    /// Call it while the table still has the old service.
    pub(super) fn index_stack(&mut self, id: ServiceId, kept: Option<&Service>) {
        let old = self.services.get(&id).filter(|old| old.removed.is_none());
        let old = old.and_then(|old| stack_of(&old.spec));
        let new = kept.and_then(|new| stack_of(&new.spec));
        if old == new {
            return;
        }
        if let Some(stack) = old {
            self.index.by_stack.remove(&(stack.clone(), id));
        }
        if let Some(stack) = new {
            self.index.by_stack.insert((stack.clone(), id));
        }
    }

    /// Returns the services and derived jobs of the stacks that match a name, or a prefix with a final `*`.
    pub(crate) fn services_in_stacks<'a>(
        &'a self,
        pattern: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        let prefix = pattern.strip_suffix('*');
        let first = (prefix.unwrap_or(pattern).to_owned(), ServiceId::new(0));
        self.index
            .by_stack
            .range(first..)
            .take_while(move |(stack, _)| {
                prefix.map_or(stack == pattern, |prefix| stack.starts_with(prefix))
            })
            .filter_map(move |(_, id)| self.service(*id))
    }

    pub(crate) fn stack_services<'a>(
        &'a self,
        stack: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        self.services_in_stacks(stack).filter(move |service| {
            service
                .spec
                .labels
                .get(STACK_LABEL)
                .is_some_and(|label| label == stack)
        })
    }

    /// Returns the releases of a service's stack that have had their turn, newest first.
    fn releases_of(&self, service: &Service) -> impl Iterator<Item = &Arc<Release>> {
        let stack = service.spec.labels.get(STACK_LABEL);
        let releases = stack.map_or(&[][..], |stack| self.releases(stack));
        releases.iter().rev().filter(|release| release.number > 0)
    }

    /// Whether a release is changing the stack of a service.
    pub(crate) fn has_active_release(&self, service: &Service) -> bool {
        self.releases_of(service).any(|release| release.is_active())
    }

    /// Whether the last release that names a service has it as a migration.
    pub(crate) fn is_migration(&self, service: &Service) -> bool {
        self.releases_of(service)
            .find_map(|release| release.member(&service.spec.name))
            .is_some_and(|member| member.is_migration)
    }

    /// Returns the spec that a service has in the release in force. A rollback leaves work that runs once at the version that
    /// it undoes, and that version must not run again, here or in another stack.
    pub(crate) fn spec_in_force<'a>(&self, service: &'a Service) -> &'a Arc<ServiceSpec> {
        let mut history = Vec::from_iter(self.releases_of(service).map(Arc::as_ref));
        history.sort_by_key(|release| release.number);
        let released = origin(&history).and_then(|origin| {
            let is_undone = history.iter().any(|later| {
                later.number > origin.number
                    && (later.phase == Phase::RolledBack || later.spec.rollback_to.is_some())
            });
            let version = origin.services.get(&service.spec.name)?;
            let is_left = is_undone && version.id == service.id && version.runs_once;
            service.kept(version.revision).filter(|_| is_left)
        });
        released.map_or(&service.spec, |revision| &revision.spec)
    }

    /// Whether a revision only starts a service again, because its stack has got the data of another.
    pub(crate) fn follows_refresh(&self, service: &Service, revision: u64) -> bool {
        let mut releases = self.releases_of(service);
        releases.any(|release| {
            let version = release.services.get(&service.spec.name);
            release.spec.refreshes.is_some()
                && version.is_some_and(|own| (own.id, own.revision) == (service.id, revision))
        })
    }

    /// Returns the names of the services that depend on `service`, directly or not, in the files that are in force.
    pub(crate) fn dependents(&self, service: &Service) -> BTreeSet<&String> {
        let name = &service.spec.name;
        let stack = service.spec.labels.get(STACK_LABEL);
        let members = stack
            .into_iter()
            .flat_map(|stack| self.members_in_force(stack));

        // Only later members count, so that no two services wait for each other.
        let mut found = BTreeSet::new();
        for member in members.skip_while(|member| member.name != *name).skip(1) {
            if member
                .depends_on
                .iter()
                .any(|needed| needed.name == *name || found.contains(&needed.name))
            {
                found.insert(&member.name);
            }
        }
        found.remove(name);
        found
    }

    /// Returns the members of a stack that have one of `users` among their [dependents](Self::dependents).
    pub(crate) fn needed_by(&self, stack: &str, users: &BTreeSet<&String>) -> BTreeSet<&String> {
        let members = self.members_in_force(stack).iter().rev();
        let mut wanted = BTreeSet::new();
        let mut needed = BTreeSet::new();
        for member in members {
            let is_needed = wanted.contains(&member.name);
            needed.extend(is_needed.then_some(&member.name));
            if is_needed || users.contains(&member.name) {
                wanted.extend(member.depends_on.iter().map(|other| &other.name));
            }
        }
        needed
    }

    fn members_in_force(&self, stack: &str) -> &[Member] {
        let in_force = self.releases(stack).iter().rfind(|release| {
            release.number > 0 && release.phase != Phase::RolledBack && !release.is_removal()
        });
        in_force.map_or(&[], |release| &release.spec.members)
    }

    /// Returns the recorded volumes whose names start with `prefix`.
    pub(crate) fn volumes_starting_with(
        &self,
        prefix: String,
    ) -> impl Iterator<Item = (&String, &Arc<Volume>)> {
        let records = self.volumes.records.range(prefix.clone()..);
        records.take_while(move |(name, _)| name.starts_with(&prefix))
    }

    /// Returns the record of a volume, and those of its copies that a restore or a failover has set aside.
    pub(crate) fn volume_with_former<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (&'a String, &'a Arc<Volume>)> + use<'a> {
        let prefix = aside_name(name, 0).trim_suffix('0').to_owned();
        let numbers_from = prefix.len();
        let former = self.volumes_starting_with(prefix).filter(move |(name, _)| {
            let number = name.get(numbers_from..);
            number.is_some_and(|number| number.parse::<u64>().is_ok())
        });
        let own = self.volumes.records.get_key_value(name);
        own.into_iter().chain(former)
    }

    /// Returns the recorded volumes that the removals of stacks are deleting.
    pub(crate) fn doomed_volumes(&self) -> impl Iterator<Item = (&String, &Arc<Volume>)> {
        let releases = self.busy_stacks().flat_map(|stack| self.releases(stack));
        let names = releases.flat_map(|release| release.doomed_volumes());
        names.flat_map(|name| self.volume_with_former(name))
    }

    /// Returns the revisions of a service that a rollback of its stack may return to.
    pub(crate) fn released_revisions(&self, service: &Service) -> BTreeSet<u64> {
        let stack = service.spec.labels.get(STACK_LABEL);
        let releases = stack.into_iter().flat_map(|stack| self.releases(stack));
        let versions = releases.filter_map(|release| match release.phase {
            Phase::Succeeded => release.services.get(&service.spec.name),
            _ => release.before.get(&service.spec.name),
        });
        versions
            .filter(|version| version.id == service.id)
            .map(|version| version.revision)
            .collect()
    }

    pub(crate) fn grant(&self, token: TokenId) -> Option<&Arc<Grant>> {
        self.stacks.grants.get(&token)
    }

    pub(crate) fn grants(&self) -> impl Iterator<Item = (&TokenId, &Arc<Grant>)> {
        self.stacks.grants.iter()
    }

    pub(super) fn stack_records(&self) -> impl Iterator<Item = StackRecord> {
        let releases = self.stacks.releases.values().flatten().cloned();
        let grants = self
            .grants()
            .map(|(token, grant)| StackRecord::Grant(*token, grant.clone()));
        let staged = self.stacks.staged.iter();
        let staged = staged.map(|(key, staged)| StackRecord::Staged(*key, staged.clone()));
        releases
            .map(StackRecord::Release)
            .chain(grants)
            .chain(staged)
    }

    pub(super) fn change_stacks(&mut self, record: &StackRecord) -> Result<(), ApplyError> {
        let mut record = record.clone();
        match &mut record {
            StackRecord::Release(release) => {
                self.check_release(release)?;
                self.touch_shared_networks(release);
                Arc::make_mut(release).version = self.meta.index;
            }
            StackRecord::Grant(token, _) if self.token(*token).is_none() => {
                let object = format!("token {token}");
                return Err(ApplyError::Missing { object });
            }
            StackRecord::Grant(..) | StackRecord::DeletedRelease(..) | StackRecord::Staged(..) => {}
        }
        self.load_stack_record(record);
        Ok(())
    }

    /// The names that a stack reserves on the networks of others change when a release is submitted, and when it ends.
    fn touch_shared_networks(&mut self, release: &Release) {
        let stack = &release.spec.stack;
        let stage = |release: &Release| {
            (
                release.number,
                release.submitted,
                release.phase > Phase::Verifying,
                release.is_open(),
            )
        };
        if !self.has(Feature::Releases)
            || self
                .release_with(stack, release.id)
                .is_none_or(|old| stage(old) == stage(release))
        {
            return;
        }

        let used = self
            .stack_services(stack)
            .flat_map(|service| &service.spec.task.networks);
        let mut shared = BTreeSet::from_iter(used.map(|used| used.network));
        shared.retain(|id| {
            self.services_on(*id)
                .any(|service| stack_of(&service.spec) != Some(stack))
        });
        for network in shared {
            self.touch(network);
        }
    }

    fn check_release(&self, release: &Release) -> Result<(), ApplyError> {
        let stack = &release.spec.stack;
        let current = self
            .release_with(stack, release.id)
            .map_or(0, |old| old.version);
        if current != release.version {
            return Err(ApplyError::Stale {
                object: format!("a release of stack {stack}"),
                made_from: release.version,
                current,
            });
        }

        let has_turn = |other: &Arc<Release>| other.id != release.id && other.is_active();
        if release.is_active() && self.releases(stack).iter().any(has_turn) {
            let object = format!("an active release of stack {stack}");
            return Err(ApplyError::Exists { object });
        }
        Ok(())
    }

    pub(super) fn load_stack_record(&mut self, record: StackRecord) {
        let (stack, id, new) = match record {
            StackRecord::Release(release) => {
                (release.spec.stack.clone(), release.id, Some(release))
            }
            StackRecord::DeletedRelease(stack, id) => (stack, id, None),
            StackRecord::Grant(token, grant) => {
                self.stacks.grants.insert(token, grant);
                return;
            }
            StackRecord::Staged(key, staged) => {
                self.stacks.staged.insert(key, staged);
                return;
            }
        };

        if new.as_ref().is_none_or(|new| new.phase > Phase::Verifying) {
            let staged = self.stacks.staged.range((id, 0)..=(id, u32::MAX));
            for key in Vec::from_iter(staged.map(|(key, _)| *key)) {
                self.stacks.staged.remove(&key);
            }
        }

        let mut releases = self.stacks.releases.remove(&stack).unwrap_or_default();
        match (releases.iter_mut().find(|release| release.id == id), new) {
            (Some(old), Some(new)) => *old = new,
            (None, Some(new)) => releases.push(new),
            (_, None) => releases.retain(|release| release.id != id),
        }

        self.stacks.busy.remove(&stack);
        if releases.iter().any(|release| release.is_open()) {
            self.stacks.busy.insert(stack.clone());
        }
        if !releases.is_empty() {
            self.stacks.releases.insert(stack, releases);
        }
    }
}
