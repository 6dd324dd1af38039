//! Checks a sequence of changes by applying it to a copy of the state, so that a stack is refused before its first
//! change is made. Each change goes through the rules of its own command, and then through `apply`.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use skep_proto::file::{Content, FileId, FileSpec};
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::limits::STACK_EXPANDED;
use skep_proto::login::Logins;
use skep_proto::network::NetworkSpec;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire::{self, WireError};
use tonic::{Code, Status, Streaming};

use super::images::ImageOptions;
use super::{Control, files, networks, rollout, rpc, services};
use crate::access::Access;
use crate::plan::affinity::check_consistent;
use crate::plan::{Author, revised};
use crate::raft_store::wall_time;
use crate::rpc::{errors, limits};
use crate::state::{ApplyError, Change, Entry, State};

/// The number of images that are resolved at a time.
const CONCURRENCY: usize = 8;

enum Planned {
    Remove(ServiceId),
    Network(NetworkId, NetworkSpec),
    File(FileId, FileSpec, Content, Vec<ServiceId>),
    Service(Box<ServiceSpec>, ImageOptions),
}

/// Why a change would be refused, and the option to blame if one is known.
struct Refusal(&'static str, Status);

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self("", status)
    }
}

impl Control {
    /// Returns the first change that would be refused.
    pub(super) async fn dry_run(
        &self,
        mut messages: Streaming<wire::PlannedChange>,
    ) -> Result<wire::CheckChangesAnswer, Status> {
        let (mut changes, mut size) = (Vec::new(), 0);
        while let Some(message) = messages.message().await? {
            size += size_of::<Planned>() + prost::Message::encoded_len(&message);
            limits::check(STACK_EXPANDED, "changes", size)?;
            changes.push(planned(message)?);
        }
        let state = self.read().await?.at(self.store.now());
        let mut draft = state.clone();
        let control = self.resolving_once();
        let resolving: Vec<_> = changes
            .into_iter()
            .map(|change| control.with_image(&state, change))
            .collect();
        let mut resolved = stream::iter(resolving).buffered(CONCURRENCY);
        let (mut index, mut names) = (0, Vec::new());
        while let Some(change) = resolved.next().await {
            if let Ok(Planned::Service(spec, _)) = &change {
                names.push((index, spec.name.clone()));
            }
            match change.and_then(|change| self.try_change(&mut draft, change)) {
                Ok(()) => index += 1,
                Err(Refusal(_, status)) if status.code() == Code::Unavailable => {
                    return Err(status);
                }
                Err(Refusal(field, status)) => {
                    let refusal = Some(wire::ChangeRefusal {
                        index,
                        field: field.to_owned(),
                        reason: status.message().to_owned(),
                    });
                    return Ok(wire::CheckChangesAnswer { refusal });
                }
            }
            // A large stack must not hold a thread of the runtime.
            tokio::task::yield_now().await;
        }
        // The affinity rules have to agree only once all services are changed.
        let refusal = names.into_iter().find_map(|(index, name)| {
            let old = state.service_named(&name).map(|it| &*it.spec);
            let reason = check_consistent(&draft, &draft.service_named(&name)?.spec, old).err()?;
            let field = "--affinity".to_owned();
            Some(wire::ChangeRefusal {
                index,
                field,
                reason,
            })
        });
        Ok(wire::CheckChangesAnswer { refusal })
    }

    /// Resolves the image of a service that is new or names another image.
    async fn with_image(&self, state: &State, mut change: Planned) -> Result<Planned, Refusal> {
        let Planned::Service(spec, options) = &mut change else {
            return Ok(change);
        };
        limits::images(spec, None)?;
        let (old, image) = (state.service_named(&spec.name), &spec.task.container.image);
        if let Some(old) = old {
            // Its stored login is used next.
            Access::current(state)?.check_service(old)?;
        }
        if old.is_none_or(|old| old.spec.task.container.image != *image) {
            let stored = old.and_then(|old| old.logins.of(&image.name));
            options.auth = options.auth.take().or(stored.map(|it| it.as_ref().clone()));
            let resolved = self.resolve_image(state, spec, options).await;
            resolved.map_err(|status| Refusal("IMAGE", status))?;
        }
        Ok(change)
    }

    fn try_change(&self, draft: &mut State, change: Planned) -> Result<(), Refusal> {
        let change = match change {
            Planned::Remove(id) => {
                let Some(old) = draft.service(id).filter(|it| it.removed.is_none()) else {
                    return Ok(());
                };
                Access::current(draft)?.check_service(old)?;
                Change::PutService(Arc::new(Service {
                    removed: Some(self.store.now()),
                    ..Service::clone(old)
                }))
            }
            Planned::Network(id, spec) => networks::creation(draft, id, &spec)?,
            Planned::File(id, spec, content, changing) => match draft.file(id) {
                None => self.file_creation(draft, id, spec, content)?,
                Some(file) => files::rolling_renewal(draft, file, spec, content, changing)?,
            },
            Planned::Service(spec, _) => Change::PutService(Arc::new(service(draft, *spec)?)),
        };
        let entry = Entry {
            time: self.store.now(),
            atomic: true,
            changes: vec![change],
            ..Entry::default()
        };
        let outcome = draft.apply(draft.meta().index + 1, &entry);
        let field = match outcome.dropped.first().map(|it| &it.reason) {
            Some(ApplyError::PortTaken { .. }) => "--publish",
            _ => "",
        };
        errors::check(&outcome).map_err(|status| Refusal(field, status))
    }
}

/// Returns the service as a deploy would create or update it.
fn service(draft: &State, mut spec: ServiceSpec) -> Result<Service, Refusal> {
    let author = Author {
        by: String::new(),
        why: String::new(),
        at: wall_time(),
    };
    let old = draft.service_named(&spec.name);
    Access::current(draft)?.check_spec(&spec, old.map(AsRef::as_ref))?;
    let before = old.map(|old| &*old.spec);
    if let Some(old) = old {
        rollout::same_kind(old, &spec).map_err(|status| Refusal("--mode", status))?;
    }
    services::check_end_of_backups(&mut spec, before)?;
    files::pin(draft, &mut spec, before)?;
    files::take_newest(draft, &mut spec, None);
    services::check_reserved_ports(draft, &spec, before)
        .map_err(|status| Refusal("--publish", status))?;
    services::check_affinity(draft, &spec, before)
        .map_err(|reason| Refusal("--affinity", Status::invalid_argument(reason)))?;
    services::validate_spec(draft, &spec, before)?;
    let Some(old) = old else {
        let id = ServiceId::new(rand::random());
        return Ok(services::new_service(
            id,
            Arc::new(spec),
            Logins::default(),
            author,
        ));
    };
    rollout::keeps_a_node(draft, old, &spec).map_err(|status| Refusal("--constraint", status))?;
    let new = revised(draft, old, spec, author);
    crate::plan::volumes::check_update(draft, old, &new).map_err(Status::failed_precondition)?;
    Ok(new)
}

fn planned(message: wire::PlannedChange) -> Result<Planned, Status> {
    use wire::planned_change::Change as Wire;
    let malformed = |error: WireError| errors::malformed(&error);
    Ok(match message.change {
        Some(Wire::RemoveService(id)) => Planned::Remove(wire::id(&id, "id").map_err(malformed)?),
        Some(Wire::Network(it)) => Planned::Network(
            wire::id(&it.id, "id").map_err(malformed)?,
            rpc::spec(it.spec)?,
        ),
        Some(Wire::File(it)) => Planned::File(
            wire::message(it.id, "id").map_err(malformed)?,
            rpc::spec(it.spec)?,
            Content::new(it.content),
            it.changing
                .iter()
                .map(|id| wire::id(id, "changing").map_err(malformed))
                .collect::<Result<_, _>>()?,
        ),
        Some(Wire::Service(it)) => {
            let from = wire::RegistryAuthFrom::Spec;
            let options =
                super::images::image_options(it.registry_auth, from, it.no_resolve_image)?;
            Planned::Service(Box::new(rpc::spec(it.spec)?), options)
        }
        None => {
            return Err(Status::unimplemented(
                "this manager does not know a kind of change",
            ));
        }
    })
}
