//! Completes the specs of a deploy with their images and contents, and stages those that differ from the current ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use skep_proto::file::FileId;
use skep_proto::ids::ServiceId;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::time::WallTime;
use skep_proto::{validate, wire};
use tonic::Status;

use super::draft::{Draft, Refusal};
use super::request::WantedService;
use crate::access::Access;
use crate::api::images::{ImageOptions, ResolvedBy};
use crate::api::{Control, files, rollout, services, warnings};
use crate::plan::affinity::check_consistent;
use crate::plan::{Author, version, volumes};
use crate::rpc::{errors, limits};
use crate::stacks::forward::{self, Conflict};
use crate::stacks::migrations;
use crate::state::stacks::Staged;
use crate::state::{Change, State, take_newest, uses};

/// The number of images that are resolved at a time.
const CONCURRENCY: usize = 8;

/// A service of the files, with what is known about its change.
struct Candidate {
    wanted: WantedService,
    old: Option<Arc<Service>>,
    /// Its files differ from its spec.
    is_edited: bool,
    /// Its tag has another digest.
    is_moved: bool,
    runs_again: bool,
}

impl Candidate {
    fn is_changed(&self) -> bool {
        self.old
            .as_ref()
            .is_none_or(|old| *old.spec != self.wanted.spec)
    }

    fn has_new_login(&self) -> bool {
        let image = &self.wanted.spec.task.container.image.name;
        let stored = self.old.as_ref().and_then(|old| old.logins.of(image));
        let given = self.wanted.image.auth.as_ref();
        given.is_some() && given != stored.map(AsRef::as_ref)
    }
}

impl Control {
    /// `state` is the cluster before the deploy.
    pub(super) async fn stage_services(
        &self,
        state: &State,
        draft: &mut Draft,
        mut wanted: Vec<WantedService>,
        images_from: &str,
    ) -> Result<(), Refusal> {
        if !images_from.is_empty() {
            take_resolved(state, images_from, &mut wanted).map_err(Refusal::at(0))?;
        }
        let control = self.resolving_once();
        let resolving = Vec::from_iter(
            wanted
                .into_iter()
                .map(|wanted| control.candidate(state, wanted)),
        );
        let mut candidates: Vec<Candidate> = stream::iter(resolving)
            .buffered(CONCURRENCY)
            .try_collect()
            .await?;
        let mut touched = Vec::new();
        for candidate in &mut candidates {
            draft.bind(candidate);
            if candidate.is_edited || candidate.is_moved || draft.is_rotated(&candidate.wanted.spec)
            {
                touched.push(candidate);
            }
        }

        // The next steps tell which objects exist.
        let specs = touched
            .iter()
            .map(|candidate| (&candidate.wanted.spec, candidate.old.as_deref()));
        let lacking = std::mem::take(&mut draft.lacking);
        Access::current(&draft.state)
            .and_then(|access| access.check_specs(specs, lacking))
            .map_err(Refusal::at(0))?;
        for candidate in touched {
            draft
                .pin_files(candidate)
                .map_err(Refusal::at(candidate.wanted.index))?;
        }
        for candidate in &mut candidates {
            self.complete_routes(state, candidate).await?;
        }
        plan_migrations(&draft.state, &mut candidates);

        for candidate in &candidates {
            draft.stage(candidate)?;
            draft
                .response
                .warnings
                .extend(self.blocked_ports(&candidate.wanted.spec));
            // A large stack must not hold a thread of the runtime.
            tokio::task::yield_now().await;
        }
        draft.stage_other_users()?;

        // The affinity rules have to agree only once all services are changed.
        for Candidate { wanted, old, .. } in
            candidates.iter().filter(|candidate| candidate.is_changed())
        {
            check_consistent(
                &draft.state,
                &wanted.spec,
                old.as_ref().map(|old| &*old.spec),
            )
            .map_err(Status::invalid_argument)
            .map_err(Refusal::blaming(wanted.index, "--affinity"))?;
        }
        Ok(())
    }

    async fn complete_routes(
        &self,
        state: &State,
        candidate: &mut Candidate,
    ) -> Result<(), Refusal> {
        let Candidate { wanted, old, .. } = candidate;
        if wanted.is_unbuilt {
            return Ok(());
        }
        let image = &wanted.spec.task.container.image;
        let stored = old.as_ref().and_then(|old| old.logins.of(&image.name));
        let auth = wanted.image.auth.as_ref().or(stored.map(AsRef::as_ref));
        let before = old.as_ref().map(|old| &*old.spec);
        let noted = self.note_image_port(state, &mut wanted.spec, before, auth);
        noted.await.map_err(Refusal::at(wanted.index))
    }

    /// Finds the current service, and resolves the image if it is new or follows its tag.
    async fn candidate(
        &self,
        state: &State,
        mut wanted: WantedService,
    ) -> Result<Candidate, Refusal> {
        let (index, spec) = (wanted.index, &mut wanted.spec);
        let old = current(state, spec, wanted.base).map_err(Refusal::at(index))?;
        spec.keep_autoscaled_count(old.as_ref().map(|old| &*old.spec));
        let is_edited = old.as_ref().is_none_or(|old| *old.spec != *spec);

        let before = spec.task.container.image.clone();
        if wanted.follows_tag {
            spec.task.container.image.digest = None;
        }
        let image = &spec.task.container.image;
        if old
            .as_ref()
            .is_none_or(|old| old.spec.task.container.image != *image)
        {
            let stored = old.as_ref().and_then(|old| old.logins.of(&image.name));
            let options = ImageOptions {
                auth: wanted
                    .image
                    .auth
                    .as_ref()
                    .or(stored.map(AsRef::as_ref))
                    .cloned(),
                follows_tag: old
                    .as_ref()
                    .is_some_and(|old| old.spec.task.container.image.name == image.name),
                ..wanted.image
            };
            let refused = Refusal::blaming(index, "IMAGE");
            let resolution = self
                .resolve_image(state, spec, &options)
                .await
                .map_err(refused)?;
            wanted.warnings.extend(resolution.warning());
            if old.is_some() {
                resolution.required().map_err(refused)?;
            }
            if wanted.follows_tag && spec.task.container.image == before {
                let checked = self.check_not_hidden(state, spec, &options).await;
                checked.map_err(refused)?;
            }
        }
        Ok(Candidate {
            is_moved: wanted.spec.task.container.image != before,
            wanted,
            old,
            is_edited,
            runs_again: false,
        })
    }
}

/// Keeps the images that the stack `source` runs from being resolved again. Their registry may be down, and a later build may
/// have taken their name.
fn take_resolved(state: &State, source: &str, wanted: &mut [WantedService]) -> Result<(), Status> {
    validate::name("--images-from", source).map_err(|error| errors::invalid(&error))?;
    Access::current(state)?.check_releases(source)?;
    let running = state.stack_services(source);
    let running = Vec::from_iter(running.map(|other| &state.spec_in_force(other).task));
    for service in wanted {
        let task = &mut service.spec.task;
        let mut others = running.iter();
        if let Some(other) = others.find(|other| other.container.image == task.container.image) {
            task.platforms.clone_from(&other.platforms);
            service.image.keep_platforms = true;
            service.image.by = ResolvedBy::Nodes;
        }
    }
    Ok(())
}

/// Returns the service that `spec` replaces, if the caller may see it and has read its revision `base`.
fn current(
    state: &State,
    spec: &ServiceSpec,
    base: Option<u64>,
) -> Result<Option<Arc<Service>>, Status> {
    limits::images(spec, None)?;
    let old = state.service_named(&spec.name);
    // The next steps repeat names in their errors.
    validate::service_sizes(spec, old.map(|old| &*old.spec))
        .map_err(|error| errors::invalid(&error))?;
    if let Some(old) = old {
        Access::current(state)?.check_service(old)?;
    }
    match (old, base) {
        (None, None) => Ok(None),
        (Some(old), Some(base)) if forward::is_based_on(old, base) => Ok(Some(old.clone())),
        _ => Err(Status::aborted(format!(
            "service {}: {}",
            spec.name,
            Conflict::Changed
        ))),
    }
}

/// Gives each migration that has to run new tasks, which run once.
fn plan_migrations(state: &State, candidates: &mut [Candidate]) {
    // From the last service on, because a migration may wait for another.
    let mut awaited = BTreeSet::new();
    for candidate in candidates.iter_mut().rev() {
        let spec = &mut candidate.wanted.spec;
        if candidate.wanted.is_migration {
            let unchanged = candidate
                .old
                .as_ref()
                .filter(|old| old.spec.same_tasks(spec));
            candidate.runs_again = unchanged
                .is_some_and(|old| awaited.contains(&spec.name) || migrations::is_due(state, old));
            if candidate.runs_again {
                spec.task.force = spec.task.force.wrapping_add(1);
            }
            if candidate.runs_again || unchanged.is_none() {
                *spec = spec.to_run_once();
                if !candidate.wanted.keeps_files {
                    take_newest(state, spec, None);
                }
            }
        }
        if candidate.is_changed() {
            awaited.extend(candidate.wanted.awaits.iter().cloned());
        }
    }
}

impl Draft {
    /// Gives a spec the real IDs of its networks, secrets and configs.
    fn bind(&mut self, candidate: &mut Candidate) {
        let spec = &mut candidate.wanted.spec;
        for used in &mut spec.task.networks {
            used.network = self
                .networks
                .get(&used.network)
                .copied()
                .unwrap_or(used.network);
        }
        for used in &mut spec.task.container.secrets {
            if let Some(FileId::Secret(id)) = self.files.get(&used.id.into()) {
                used.id = *id;
            }
        }
        for used in &mut spec.task.container.configs {
            if let Some(FileId::Config(id)) = self.files.get(&used.id.into()) {
                used.id = *id;
            }
        }

        if let Some(old) = &candidate.old {
            self.behind.remove(&old.id);
        }
    }

    fn is_rotated(&self, spec: &ServiceSpec) -> bool {
        uses(&spec.task).any(|(id, _)| self.rotated.contains_key(&id))
    }

    /// Gives a spec that changes the revisions of its secrets and configs.
    fn pin_files(&self, candidate: &mut Candidate) -> Result<(), Status> {
        let spec = &mut candidate.wanted.spec;
        let old = candidate.old.as_ref();
        let is_rotated = self.is_rotated(spec);
        let before = old.map(|old| &*old.spec);
        services::check_end_of_backups(spec, before)?;
        files::pin(&self.state, spec, before)?;
        if (candidate.is_edited || is_rotated) && !candidate.wanted.keeps_files {
            let before = spec.task.clone();
            take_newest(&self.state, spec, None);

            // After a failed release, the newest revision has the content that the tasks have.
            let contents = |task| {
                Vec::from_iter(
                    self.state
                        .given(task)
                        .iter()
                        .map(|used| self.state.content(used.file, used.revision)),
                )
            };
            if old.is_some_and(|old| old.spec.task == before)
                && contents(&before) == contents(&spec.task)
            {
                spec.task = before;
            }
        }
        Ok(())
    }

    fn stage(&mut self, candidate: &Candidate) -> Result<(), Refusal> {
        let Candidate { wanted, old, .. } = candidate;
        let WantedService { index, spec, .. } = wanted;
        self.response
            .warnings
            .extend(wanted.warnings.iter().cloned());
        let has_new_login = candidate.has_new_login();
        if let Some(old) = old
            .as_ref()
            .filter(|_| !candidate.is_changed() && !has_new_login)
        {
            self.response
                .warnings
                .extend(volumes::left_behind(&self.state, old));
            return Ok(());
        }

        self.add_service(
            *index,
            Staged {
                id: old
                    .as_ref()
                    .map_or_else(|| ServiceId::new(rand::random()), |old| old.id),
                base: old.as_ref().map(|old| old.revision),
                spec: Arc::new(spec.clone()),
                login: wanted.image.auth.clone(),
                why: String::new(),
                retries: wanted.retries,
                retry_delay: wanted.retry_delay,
            },
        )?;
        let effect = wire::PlannedEffect {
            index: *index,
            image: Some((&spec.task.container.image).into()),
            platforms: spec.task.platforms.iter().map(Into::into).collect(),
            is_only_rotated: !(candidate.is_edited
                || candidate.is_moved
                || candidate.runs_again
                || has_new_login),
            runs_again: candidate.runs_again,
            users: Vec::new(),
        };
        self.add_effect(spec.name.clone(), effect);
        Ok(())
    }

    /// Stages the services outside the files that use a rotated secret or config.
    fn stage_other_users(&mut self) -> Result<(), Refusal> {
        for id in std::mem::take(&mut self.behind) {
            let Some(old) = self.state.service(id).cloned() else {
                continue;
            };
            let mut spec = ServiceSpec::clone(&old.spec);
            let mut cause = None;
            for (file, _) in uses(&old.spec.task) {
                if self.rotated.contains_key(&file)
                    && take_newest(&self.state, &mut spec, Some(file))
                {
                    cause = self.rotated.get(&file).zip(self.state.file(file));
                }
            }
            let Some((&index, file)) = cause else {
                continue;
            };
            let staged = Staged {
                id,
                base: Some(old.revision),
                spec: Arc::new(spec),
                login: None,
                why: files::rotation_reason(file),
                retries: 0,
                retry_delay: Duration::ZERO,
            };
            self.try_service(index, staged)?;
        }
        Ok(())
    }

    /// Checks a spec from the files as its own command would, and stages it.
    fn add_service(&mut self, index: u32, staged: Staged) -> Result<(), Refusal> {
        let (state, spec) = (&self.state, &*staged.spec);
        let old = state.service(staged.id).cloned();
        let before = old.as_ref().map(|old| &*old.spec);
        let blaming = |field| Refusal::blaming(index, field);

        Access::current(state)
            .and_then(|access| access.check_spec(spec, old.as_deref()))
            .map_err(blaming(""))?;
        if let Some(old) = &old {
            rollout::same_kind(old, spec).map_err(blaming("--mode"))?;
        }
        services::check_reserved_ports(state, spec, before).map_err(blaming("--publish"))?;
        services::check_affinity(state, spec, before)
            .map_err(Status::invalid_argument)
            .map_err(blaming("--affinity"))?;
        services::validate_spec(state, spec, before).map_err(blaming(""))?;
        if let Some(old) = &old {
            rollout::keeps_a_node(state, old, spec).map_err(blaming("--constraint"))?;
        }

        let state = state.clone();
        let new = self.try_service(index, staged)?;
        self.response.warnings.extend(match old {
            Some(old) => [
                warnings::of_change(&state, &old, &new),
                version::taken_back(&state, &old.spec, &new.spec),
            ]
            .concat(),
            None => warnings::of_new(&state, &new.spec),
        });
        Ok(())
    }

    fn try_service(&mut self, index: u32, staged: Staged) -> Result<Arc<Service>, Refusal> {
        let author = Author {
            at: WallTime::now(),
            ..Author::default()
        };
        let new = forward::service(&self.state, &staged, author);
        let new = Arc::new(new.map_err(|conflict| {
            Refusal::at(index)(Status::failed_precondition(conflict.to_string()))
        })?);
        self.try_change(index, &Change::PutService(new.clone()))?;
        self.staged.push(staged);
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, TaskSpec};

    use super::*;

    fn candidate(name: &str, awaits: &[&str], is_edited: bool) -> Candidate {
        let is_migration = name.starts_with("migrate");
        let mut spec = ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new("app")));
        if is_migration {
            spec = spec.to_run_once();
        }
        let old = crate::builders::service(ServiceId::new(1), spec.clone());
        spec.task
            .container
            .env
            .extend(is_edited.then(|| "A=1".to_owned()));
        Candidate {
            wanted: WantedService {
                index: 0,
                spec,
                image: ImageOptions::default(),
                base: Some(1),
                follows_tag: false,
                awaits: awaits.iter().map(ToString::to_string).collect(),
                is_migration,
                retries: 0,
                retry_delay: Duration::ZERO,
                keeps_files: false,
                is_unbuilt: false,
                warnings: Vec::new(),
            },
            old: Some(Arc::new(old)),
            is_edited,
            is_moved: false,
            runs_again: false,
        }
    }

    #[test]
    fn a_migration_runs_when_a_service_that_waits_for_it_changes() {
        for is_web_edited in [false, true] {
            let mut candidates = [
                candidate("migrate-schema", &[], false),
                candidate("migrate-rows", &["migrate-schema"], false),
                candidate("web", &["migrate-rows"], is_web_edited),
                candidate("other", &[], true),
            ];
            plan_migrations(&State::default(), &mut candidates);
            assert_eq!(
                candidates.map(|candidate| candidate.is_changed()),
                [is_web_edited, is_web_edited, is_web_edited, true]
            );
        }
    }
}
