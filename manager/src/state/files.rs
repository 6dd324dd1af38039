//! Tables, indexes and queries for secrets and configs. Pure.
//!
//! Contents are large, so they have their own table, keyed by file and revision. The newest content of each file is
//! kept, and older ones for as long as a task may need them.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::assignment::AssignedFile;
pub use skep_proto::file::uses;
use skep_proto::file::{Content, File, FileId, FileKind};
use skep_proto::ids::ServiceId;
use skep_proto::secret_env;
use skep_proto::service::{Service, Update};
use skep_proto::spec::{ServiceSpec, TaskSpec};
use skep_proto::task::{Task, TaskState};

use super::State;

const MIN_ID: ServiceId = ServiceId::new(0);
const MAX_ID: ServiceId = ServiceId::new(u128::MAX);

impl State {
    /// A secret or config.
    pub fn file(&self, id: FileId) -> Option<&Arc<File>> {
        self.files.get(&id)
    }

    /// All secrets and configs, ascending by id.
    pub fn files(&self) -> impl Iterator<Item = &Arc<File>> {
        self.files.values()
    }

    /// The secret or config of this name.
    pub fn file_named(&self, kind: FileKind, name: &str) -> Option<&Arc<File>> {
        let id = self.index.file_names.get(&(kind, name.to_owned()))?;
        self.files.get(id)
    }

    /// Returns the content of a revision, if it is still stored.
    pub fn content(&self, id: FileId, revision: u64) -> Option<&Content> {
        self.contents.get(&(id, revision))
    }

    /// Returns the stored contents of a file, ascending by revision.
    pub fn contents_of(&self, id: FileId) -> impl Iterator<Item = (u64, &Content)> {
        let range = self.contents.range((id, 0)..=(id, u64::MAX));
        range.map(|((_, revision), content)| (*revision, content))
    }

    /// Returns all stored contents.
    pub(super) fn contents(&self) -> impl Iterator<Item = (FileId, u64, &Content)> {
        let all = self.contents.iter();
        all.map(|((id, revision), content)| (*id, *revision, content))
    }

    /// Returns the stored contents that are not the newest of their file.
    pub fn superseded(&self) -> impl Iterator<Item = (FileId, u64)> + '_ {
        self.index.superseded.iter().copied()
    }

    /// Returns the services that use a file and are not removed, ascending by id. The current spec counts, as do an
    /// update's rollback target and the spec of any active task.
    pub(crate) fn users_of_file(&self, id: FileId) -> impl Iterator<Item = &Arc<Service>> {
        let names = move |spec: &TaskSpec| uses(spec).any(|(used, _)| used == id);
        self.all_users(id)
            .filter(move |service| service.removed.is_none() && self.may_run(service, names))
    }

    /// Returns whether `is` holds for any spec of `service` that has active tasks or may get new ones.
    pub(super) fn may_run(&self, service: &Service, is: impl Fn(&TaskSpec) -> bool) -> bool {
        let current = service.templates.get(&service.template);
        let to_come = current.map(AsRef::as_ref).into_iter();
        // A pre-update job runs again only for an update, which supplies its own spec.
        let waited_for = |of: &Arc<Service>| {
            let job = of.unfinished().and_then(Update::waits_for);
            job == Some(service.id)
        };
        let runs = service.removed.is_none() && self.updated_after(service).is_none_or(waited_for);
        let mut to_come = to_come.chain(rollback_spec(service)).filter(|_| runs);
        let of_live = |number: u64| {
            let mut tasks = self.tasks_of(service.id);
            tasks.any(|task| task.template == number && is_active(task))
        };
        to_come.any(&is)
            || service
                .templates
                .iter()
                .any(|(number, spec)| is(spec) && of_live(*number))
    }

    fn all_users(&self, id: FileId) -> impl Iterator<Item = &Arc<Service>> {
        let range = self.index.by_file.range((id, MIN_ID)..=(id, MAX_ID));
        range.filter_map(|(_, service)| self.services.get(service))
    }

    /// Returns the revision that a reference pinned at `pinned` resolves to now.
    pub fn resolved(&self, id: FileId, pinned: Option<u64>) -> Option<u64> {
        let file = self.files.get(&id)?;
        Some(file.resolve(pinned, |revision| self.content(id, revision).is_some()))
    }

    /// Whether a variable of `spec` may depend on this file, so that only new tasks can get a new content. A template can
    /// include any of the task's files.
    pub(crate) fn sets_variable(&self, spec: &TaskSpec, id: FileId) -> bool {
        self.variable_sources(spec)(id)
    }

    /// Like [`Self::sets_variable`], for many files of one spec.
    pub(crate) fn variable_sources(&self, spec: &TaskSpec) -> impl Fn(FileId) -> bool + use<> {
        let variables = secret_env::variables(&spec.container)
            .take_while(|_| self.rules().has_secret_variables());
        let secrets = BTreeSet::from_iter(variables.map(|(_, used)| FileId::from(used.id)));
        let has_template = secrets.iter().any(|id| self.index.templates.contains(id));
        move |id| has_template || secrets.contains(&id)
    }

    /// Whether a service may use a secret or config that is a template.
    pub(crate) fn may_use_template(&self, service: ServiceId) -> bool {
        let mut templates = self.index.templates.iter();
        templates.any(|id| self.index.by_file.contains(&(*id, service)))
    }

    /// Like [`Self::resolved`], for a reference in `spec`. One that sets a variable follows no rotation in place, so a
    /// rollback gets the old value.
    pub(crate) fn resolved_in(
        &self,
        spec: &TaskSpec,
        id: FileId,
        pinned: Option<u64>,
    ) -> Option<u64> {
        let resolved = self.resolved(id, pinned);
        // The last test visits all secrets of the spec.
        let is_kept = |pinned: &u64| {
            resolved != Some(*pinned)
                && self.content(id, *pinned).is_some()
                && self.sets_variable(spec, id)
        };
        pinned.filter(is_kept).or(resolved)
    }

    /// Returns the files that a task of this spec receives, ascending by id. Deleted files are omitted.
    pub fn given(&self, spec: &TaskSpec) -> Vec<AssignedFile> {
        let mut given: Vec<AssignedFile> = uses(spec)
            .filter_map(|(id, pinned)| {
                let file = self.files.get(&id)?;
                let revision = self.resolved_in(spec, id, pinned)?;
                Some(AssignedFile {
                    file: id,
                    revision,
                    signal: file.signalled(revision),
                    template: file.spec.template,
                })
            })
            .collect();
        given.sort_by_key(|it| it.file);
        given.dedup_by_key(|it| it.file);
        given
    }

    /// Returns the revisions of one file that a task of this spec receives.
    pub(crate) fn given_revisions<'a>(
        &'a self,
        spec: &'a TaskSpec,
        id: FileId,
    ) -> impl Iterator<Item = u64> + 'a {
        let own = uses(spec).filter(move |(used, _)| *used == id);
        own.filter_map(move |(_, pinned)| self.resolved_in(spec, id, pinned))
    }

    /// Returns whether this content is used by an active task, a current spec, or an update's rollback target.
    pub fn content_used(&self, id: FileId, revision: u64) -> bool {
        let has = |spec: &TaskSpec| {
            self.given_revisions(spec, id)
                .any(|given| given == revision)
        };
        self.all_users(id).any(|service| self.may_run(service, has))
    }

    /// Returns the number of active tasks that use this content.
    pub fn tasks_with(&self, id: FileId, revision: u64) -> usize {
        let with = |task: &&Arc<Task>| {
            let spec = self.template(task.service, task.template);
            is_active(task)
                && spec.is_some_and(|spec| self.given_revisions(spec, id).next() == Some(revision))
        };
        let services = self.all_users(id);
        services
            .map(|service| self.tasks_of(service.id).filter(with).count())
            .fold(0, usize::saturating_add)
    }

    pub(super) fn index_file(&mut self, id: FileId, new: Option<Arc<File>>) {
        if let Some(old) = self.files.remove(&id) {
            let key = (id.kind(), old.spec.name.clone());
            self.index.file_names.remove(&key);
            self.index.templates.remove(&id);
        }
        if let Some(file) = new {
            let newest = file.newest();
            let older: Vec<u64> = self
                .contents_of(id)
                .map(|(revision, _)| revision)
                .filter(|revision| *revision < newest)
                .collect();
            for revision in older {
                self.index.superseded.insert((id, revision));
            }
            let key = (id.kind(), file.spec.name.clone());
            self.index.file_names.insert(key, id);
            self.index
                .templates
                .extend(file.spec.template.then_some(id));
            self.files.insert(id, file);
        }
    }

    pub(super) fn index_content(&mut self, id: FileId, revision: u64, new: Option<Content>) {
        let key = (id, revision);
        match new {
            Some(content) => {
                let newest = self.files.get(&id).map(|file| file.newest());
                if newest.is_some_and(|newest| revision < newest) {
                    self.index.superseded.insert(key);
                }
                self.contents.insert(key, content);
            }
            None => {
                self.index.superseded.remove(&key);
                self.contents.remove(&key);
            }
        }
    }
}

/// Returns whether a task should run and has not finished.
fn is_active(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.ended()
}

/// Returns the task spec that an unfinished update may roll back to.
fn rollback_spec(service: &Service) -> Option<&TaskSpec> {
    let from = service.unfinished()?.from;
    Some(&service.kept(from)?.spec.task)
}

/// Pins the references to one file, or to all, to the newest revision. Returns whether any changed.
pub(crate) fn take_newest(state: &State, spec: &mut ServiceSpec, only: Option<FileId>) -> bool {
    let mut behind = false;
    let is_exact = state.variable_sources(&spec.task);
    for (id, pinned) in pins(&mut spec.task).filter(|(id, _)| only.is_none_or(|only| only == *id)) {
        let newest = state.file(id).map(|file| file.newest());
        let current = pinned.filter(|_| is_exact(id));
        if current.or_else(|| state.resolved(id, *pinned)) != newest {
            *pinned = newest;
            behind = true;
        }
    }
    behind
}

/// Like [`uses`], for changing the pinned revisions.
pub(crate) fn pins(spec: &mut TaskSpec) -> impl Iterator<Item = (FileId, &mut Option<u64>)> {
    let container = &mut spec.container;
    let (secrets, configs) = (container.secrets.iter_mut(), container.configs.iter_mut());
    let secrets = secrets.map(|used| (FileId::from(used.id), &mut used.revision));
    secrets.chain(configs.map(|used| (FileId::from(used.id), &mut used.revision)))
}

/// Returns the files that a service uses, or may use again after an automatic rollback.
pub(super) fn files_of(service: &Service) -> BTreeSet<FileId> {
    let specs = service.templates.values().map(AsRef::as_ref);
    let specs = specs.chain(rollback_spec(service));
    specs.flat_map(uses).map(|(id, _)| id).collect()
}
