//! The `Stacks` gRPC service.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::image::{built_name, familiar};
use skep_proto::level::Feature;
use skep_proto::limits::{REASON, REFERENCE, TEXT};
use skep_proto::spec::STACK_IMAGE_LABEL;
use skep_proto::task::Slot;
use skep_proto::time::WallTime;
use skep_proto::validate;
use skep_proto::wire::stacks_server::Stacks;
use skep_proto::wire::{self, WireId};
use tonic::{Request, Response, Status, Streaming};

use super::rpc::request_id;
use super::volumes::list;
use super::{Control, require, retry_on_conflict};
use crate::access::Access;
use crate::actor;
use crate::plan::version;
use crate::record::stacks::{read_member, write_failure, write_phase};
use crate::rpc::{errors, limits};
use crate::stacks::requests::{self, ClientStep};
use crate::stacks::{history, migrations, refresh, rollback, volumes};
use crate::state::stacks::{Phase, Release, ReleaseSpec};
use crate::state::{Answer, State, VolumeUser, slot_volumes};

/// The open releases of one stack. Each renews its lease through the log.
const MAX_OPEN: usize = 32;
/// How long a response waits for the next phase.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The bytes of the names of volumes in the record of a removal, which has to fit a log entry.
const MAX_VOLUME_BYTES: usize = 96 << 10;

#[tonic::async_trait]
impl Stacks for Control {
    async fn begin_release(
        &self,
        request: Request<wire::BeginReleaseRequest>,
    ) -> Result<Response<wire::BeginReleaseResponse>, Status> {
        let message = request.into_inner();
        let id = request_id(&message.request)?;
        limits::check(REASON, "--reason", message.why.len())?;
        limits::check(REFERENCE, "--commit", message.commit.len())?;

        let state = self.read_stack(&message.stack).await?;
        if !message.members.is_empty() {
            if !Feature::Releases.is_at(message.client_level) {
                return Err(errors::outdated_client());
            }
            require(&state, Feature::Releases)?;
        }
        let response = Response::new(wire::BeginReleaseResponse {
            release: id.to_bytes(),
        });
        if state.answered(id).is_some() {
            return Ok(response);
        }
        let stack = message.stack;
        if state
            .releases(&stack)
            .iter()
            .filter(|release| release.is_open())
            .count()
            >= MAX_OPEN
        {
            return Err(Status::resource_exhausted(format!(
                "{MAX_OPEN} deploys of stack {stack} are waiting already; try again later"
            )));
        }

        let now = self.store.now();
        let timeout = message.timeout_ms.filter(|_| message.atomic);
        let mut spec = ReleaseSpec {
            stack,
            by: actor::current_actor(),
            created: WallTime::now(),
            why: message.why,
            commit: message.commit,
            atomic: message.atomic,
            prune: message.atomic && message.prune,
            deadline: timeout.map(|millis| now.after(Duration::from_millis(millis))),
            rollback_to: None,
            refreshes: None,
            members: message.members.into_iter().map(read_member).collect(),
        };
        if let Some(number) = message.rollback_to {
            set_rollback(&state, &mut spec, number)?;
        }
        requests::check_size(&state, &spec)
            .map_err(|error| Status::invalid_argument(format!("stack {}: {error}", spec.stack)))?;

        self.commit(id, Answer::Done, requests::queue(&state, id, spec, now))
            .await?;
        Ok(response)
    }

    async fn submit_release(
        &self,
        request: Request<Streaming<wire::PlannedChange>>,
    ) -> Result<Response<wire::CheckChangesAnswer>, Status> {
        self.submit_stack(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn advance_release(
        &self,
        request: Request<wire::AdvanceReleaseRequest>,
    ) -> Result<Response<wire::Release>, Status> {
        let message = request.into_inner();
        limits::check(TEXT, "error", message.error.len())?;
        retry_on_conflict(|| self.take_release_step(&message)).await?;

        let has_moved_on = |state: &State| {
            !find(state, &message).is_ok_and(|release| {
                write_phase(release.phase) == message.wait_while()
                    && message
                        .seen_version
                        .is_none_or(|seen| seen == release.version)
            })
        };
        let mut changes = self.store.watch();
        let changed = changes.wait_for(|published| has_moved_on(&published.state));
        drop(tokio::time::timeout(POLL_TIMEOUT, changed).await);

        let state = self.store.stale();
        let release = find(&state, &message)?;
        Ok(Response::new(wire::Release {
            notes: rollback::notes(&state, release),
            ..show(&state, release)
        }))
    }

    async fn list_releases(
        &self,
        request: Request<wire::ListReleasesRequest>,
    ) -> Result<Response<wire::ListReleasesResponse>, Status> {
        let stack = &request.get_ref().stack;
        validate::name("STACK", stack).map_err(|error| errors::invalid(&error))?;
        let state = self.read().await?;
        let access = Access::current(&state)?;
        // The plan of a rollback has whole specs.
        let with_volumes = request.get_ref().with_volumes && !access.is_for_services();
        if with_volumes || request.get_ref().plan_rollback_to.is_some() {
            access.check_stack(stack)?;
        }
        access.check_releases(stack)?;

        let services = || {
            state
                .stack_services(stack)
                .filter(|service| service.removed.is_none())
        };
        let images = services().map(|service| {
            let spec = state.spec_in_force(service);
            (spec.name.clone(), (&spec.task.container.image).into())
        });
        let anonymous_data = access.covers(stack).then(|| anonymous_data(&state, stack));
        let releases = history::of(&state, stack).into_iter();
        let mut releases = Vec::from_iter(releases.map(|release| show(&state, release)));
        // An error may quote the output of a task.
        for release in releases.iter_mut().take_while(|_| !access.covers(stack)) {
            release.error.clear();
        }
        let rollback_plan = request
            .get_ref()
            .plan_rollback_to
            .map(|number| plan_rollback(&state, stack, number));
        let migrations = services().filter(|service| state.is_migration(service));
        let pinned = services().filter_map(|service| {
            let written = state.spec_in_force(service).labels.get(STACK_IMAGE_LABEL)?;
            let (name, _) = written
                .split_once('@')
                .filter(|_| !access.is_for_services())?;
            Some((service.spec.name.clone(), name.to_owned()))
        });
        let in_force = refresh::in_force(&state, stack).into_iter();
        let members = in_force.flat_map(|release| &release.spec.members);
        let builds = members.clone().filter_map(|member| {
            let hashes = member.build.clone()?;
            Some((member.name.clone(), wire::BuildSettings { hashes }))
        });
        let (volumes, kept_volumes) = if with_volumes {
            list_volumes(&state, access, stack)
        } else {
            Default::default()
        };
        Ok(Response::new(wire::ListReleasesResponse {
            migrations: migrations
                .map(|service| service.spec.name.clone())
                .collect(),
            pinned: pinned.collect(),
            builds: builds.collect(),
            members: members.map(|member| member.name.clone()).collect(),
            volumes,
            kept_volumes,
            takes_deploys: state.has(Feature::Releases),
            anonymous_data: anonymous_data.unwrap_or_default(),
            images: images.take_while(|_| !access.is_for_services()).collect(),
            is_updating: services().any(|service| service.unfinished().is_some()),
            built: built_services(&state, stack),
            rollback_plan: rollback_plan.transpose()?,
            releases,
            is_busy: state
                .releases(stack)
                .iter()
                .any(|release| release.is_open()),
        }))
    }
}

impl Control {
    /// Reads the state for a caller who has access to `stack`.
    pub(super) async fn read_stack(&self, stack: &str) -> Result<State, Status> {
        validate::name("STACK", stack).map_err(|error| errors::invalid(&error))?;
        let state = self.read().await?;
        Access::current(&state)?.check_stack(stack)?;
        Ok(state)
    }

    async fn take_release_step(&self, message: &wire::AdvanceReleaseRequest) -> Result<(), Status> {
        let state = self.read_stack(&message.stack).await?;
        let volumes;
        let step = match wire::ReleaseStep::try_from(message.step) {
            Ok(wire::ReleaseStep::Unspecified) => ClientStep::Renew,
            Ok(wire::ReleaseStep::Submit) => {
                volumes = volumes_to_delete(&state, message)?;
                ClientStep::Remove(&volumes)
            }
            Ok(wire::ReleaseStep::Finish) => ClientStep::Finish(&message.error),
            _ => {
                return Err(Status::invalid_argument(
                    "step: this manager does not know the value",
                ));
            }
        };
        if let Some(change) =
            requests::advance(&state, find(&state, message)?, step, self.store.now())
        {
            let request = RequestId::new(rand::random());
            self.commit(request, Answer::Done, vec![change]).await?;
        }
        Ok(())
    }
}

fn find<'a>(
    state: &'a State,
    message: &wire::AdvanceReleaseRequest,
) -> Result<&'a Release, Status> {
    let stack = &message.stack;
    match state.release_with(stack, request_id(&message.release)?) {
        Some(release) => Ok(release),
        None => Err(Status::not_found(format!(
            "stack {stack} no longer has this release; see: skep stack history {stack}"
        ))),
    }
}

/// Whether the caller may delete a volume of a stack, with the copies that were set aside.
fn may_delete(state: &State, access: Access<'_>, stack: &str, name: &str) -> bool {
    // With `name`, a file may have adopted a volume that existed before the stack.
    let is_generated = name.starts_with(&format!("{stack}_"))
        || state
            .volume(name)
            .is_some_and(|volume| volume.anonymous.is_some());
    let mut records = state.volume_with_former(name);
    is_generated && records.all(|(name, _)| access.owns_copies(name))
}

/// Returns the copies that the removal of a stack would delete, and the names of the volumes that it would keep.
fn list_volumes(
    state: &State,
    access: Access<'_>,
    stack: &str,
) -> (Vec<wire::VolumeCopy>, Vec<String>) {
    let found = volumes::of(state, stack);
    let (own, mut kept): (BTreeSet<_>, BTreeSet<_>) =
        (found.own.into_iter()).partition(|name| may_delete(state, access, stack, name));
    kept.extend(found.shared);
    kept.retain(|name| state.volume(name).is_some());

    let records = own.iter().flat_map(|name| state.volume_with_former(name));
    let names = BTreeSet::from_iter(records.map(|(name, _)| name).chain(&own));
    let copies = names
        .into_iter()
        .flat_map(|name| list::copies(state, name, None).copies)
        .filter(|copy| copy.status() != wire::CopyStatus::Lost);
    (copies.collect(), Vec::from_iter(kept))
}

/// Returns the [`Release::volumes`] of a removal.
fn volumes_to_delete(
    state: &State,
    message: &wire::AdvanceReleaseRequest,
) -> Result<BTreeSet<String>, Status> {
    if !message.delete_volumes {
        return Ok(BTreeSet::new());
    }
    require(state, Feature::Releases)?;

    let access = Access::current(state)?;
    let mut names = volumes::of(state, &message.stack).own;
    names.retain(|name| may_delete(state, access, &message.stack, name));
    if names.iter().map(|name| name.len() + 8).sum::<usize>() > MAX_VOLUME_BYTES {
        return Err(Status::resource_exhausted(
            "the stack has too many volumes; remove it without --volumes, and then each with: skep volume rm",
        ));
    }
    Ok(names)
}

fn anonymous_data(state: &State, stack: &str) -> Vec<wire::AnonymousData> {
    let slot = Slot::Replica(1);
    let mut found = Vec::new();
    for service in state
        .stack_services(stack)
        .filter(|service| state.uses_anonymous_volumes(service))
    {
        let user = VolumeUser::new(&service.spec.name, slot);
        let is_written = |name: &str| {
            state
                .volume(name)
                .is_some_and(|volume| volume.users.contains_key(&user))
        };
        let volumes = slot_volumes::anonymous(state, service, &service.spec.task, slot).into_iter();
        found.extend(
            volumes
                .filter(|volume| volume.exclusive && is_written(&volume.name))
                .map(|volume| wire::AnonymousData {
                    service: service.spec.name.clone(),
                    volume: volume.name,
                }),
        );
    }
    found
}

/// Returns the services whose image name stands for what a deploy of the stack has built.
fn built_services(state: &State, stack: &str) -> Vec<String> {
    let prefix = format!("{stack}_");
    let digest = |name: &str| state.image(&familiar(name)).map(|image| image.digest);

    let built = state.stack_services(stack).filter(|service| {
        let spec = &service.spec;
        let image = &spec.task.container.image.name;
        let key = spec.name.trim_prefix(&prefix);
        let has_default_name = *image == familiar(&spec.name.to_lowercase());
        digest(image)
            .is_some_and(|own| has_default_name || digest(&built_name(stack, key)) == Some(own))
    });
    built.map(|service| service.spec.name.clone()).collect()
}

/// Returns what a rollback would do, if every service can return.
fn plan_rollback(state: &State, stack: &str, number: u64) -> Result<wire::RollbackPlan, Status> {
    let refused = |obstacle| refusal(stack, &obstacle);
    let target = rollback::target(state, stack, number).map_err(refused)?;

    let mut plan = wire::RollbackPlan {
        number: target.number,
        ..Default::default()
    };
    for (service, revision) in rollback::changes(state, target).map_err(refused)? {
        let spec = version::with_version(state, &service.spec, &revision.spec);
        Access::current(state)?.check_spec(&spec, Some(service))?;
        plan.revisions.insert(spec.name, revision.number);
    }

    let mut release = target.clone();
    release.spec.rollback_to = Some(target.number);
    release.kept.clear();
    plan.added
        .extend(rollback::added_since(state, &release, &target.services).into_keys());
    Ok(plan)
}

fn refusal(stack: &str, obstacle: &rollback::Obstacle) -> Status {
    Status::failed_precondition(format!(
        "cannot roll back stack {stack}: {obstacle}; deploy the earlier files, or choose a release from: skep stack \
         history {stack}"
    ))
}

/// Turns a release into a rollback, if every service can return.
fn set_rollback(state: &State, spec: &mut ReleaseSpec, number: u64) -> Result<(), Status> {
    let number = plan_rollback(state, &spec.stack, number)?.number;
    let target = rollback::target(state, &spec.stack, number)
        .map_err(|obstacle| refusal(&spec.stack, &obstacle))?;

    spec.rollback_to = Some(target.number);
    spec.atomic = false;
    spec.prune = false;
    spec.members.clone_from(&target.spec.members);
    spec.commit.clone_from(&target.spec.commit);
    Ok(())
}

pub(super) fn open_releases(state: &State) -> Vec<wire::OpenRelease> {
    let releases = state.busy_stacks().flat_map(|stack| state.releases(stack));
    let open = releases.filter(|release| release.is_open()).map(|release| {
        let phase = write_phase(release.phase).as_str_name();
        wire::OpenRelease {
            stack: release.spec.stack.clone(),
            number: release.number,
            phase: phase.trim_prefix("RELEASE_PHASE_").to_lowercase(),
            by: release.spec.by.clone(),
            since_ms: release.spec.created.unix_millis(),
            waits_for: waits_for(state, release),
        }
    });
    open.collect()
}

fn show(state: &State, release: &Release) -> wire::Release {
    let spec = &release.spec;
    let revisions = release
        .services
        .iter()
        .map(|(name, version)| (name.clone(), version.revision));
    wire::Release {
        number: release.number,
        phase: write_phase(release.phase).into(),
        by: spec.by.clone(),
        created_ms: spec.created.unix_millis(),
        why: spec.why.clone(),
        commit: spec.commit.clone(),
        rollback_to: spec.rollback_to,
        revisions: revisions.collect(),
        error: release.error.clone(),
        waits_for: waits_for(state, release),
        restored: release.restored.keys().cloned().collect(),
        removed: release.removed.clone(),
        kept: release.kept.clone(),
        has_no_fallback: !spec.atomic,
        services_left: release
            .is_removal()
            .then(|| state.stack_services(&spec.stack).count() as u64),
        notes: Vec::new(),
        version: release.version,
        is_submitted: release.submitted,
        deletes_volumes: release.doomed_volumes().next().is_some(),
        is_applied: release.is_applied(),
        failure: release.failure.as_ref().map(write_failure),
    }
}

fn waits_for(state: &State, release: &Release) -> String {
    if !matches!(release.phase, Phase::Queued | Phase::Verifying) {
        return String::new();
    }
    let mut others = state
        .releases(&release.spec.stack)
        .iter()
        .filter(|other| other.id != release.id);
    let holder = others.find(|other| other.is_active());

    let mut parts = Vec::from_iter(holder.map(|holder| {
        let text = format!("release {} by {}", holder.number, holder.spec.by);
        match holder.spec.why.as_str() {
            "" => text,
            why => format!("{text} ({why})"),
        }
    }));
    if let Some(name) = migrations::running(state, holder.map_or(release, AsRef::as_ref)) {
        parts.push(format!(
            "the migration {name}; if that hangs, stop it with: skep service rm {name}"
        ));
    }
    parts.join(" and ")
}
