//! Commands about services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::constraint::{Constraint, Key};
use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::level::Feature;
use skep_proto::login::Logins;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{PortSpec, Protocol, ServiceSpec};
use skep_proto::validate;
use skep_proto::wire::{WireId, v1};
use tonic::Status;

use super::images::ImageWish;
use super::{Control, before, files, limits, refuse, resolve};
use crate::plan::drill::cut_ports;
use crate::plan::level::reached;
use crate::plan::{Author, first_revision, templated};
use crate::state::{Answer, Change, State};

impl Control {
    /// Makes a service. A repeat of the request gets the same id.
    pub(super) async fn create(
        &self,
        request: RequestId,
        mut spec: ServiceSpec,
        image: ImageWish,
        author: Author,
    ) -> Result<ServiceId, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(id);
        }
        // The next step repeats names in its errors.
        validate::service_sizes(&spec, None).map_err(|error| refuse::invalid(&error))?;
        files::pin(&state, &mut spec, None)?;
        checked(&state, &spec)?;
        self.resolve_image(&state, &mut spec, &image).await?;
        let mut logins = Logins::default();
        if let Some(auth) = image.auth {
            logins.give(&spec.task.container.image.name, auth);
        }
        let id = ServiceId::new(rand::random());
        let service = made(id, Arc::new(spec), logins, author);
        let changes = vec![Change::PutService(Arc::new(service))];
        self.commit(request, Answer::Service(id), changes).await?;
        self.answer_of(request).await
    }

    /// Removes a service; its tasks end, then it goes.
    pub(super) async fn remove(
        &self,
        request: RequestId,
        reference: &str,
    ) -> Result<v1::RemoveServiceAnswer, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(removed(&state, id));
        }
        let old = resolve::service(&state, reference)?;
        let gone = [Some(&old), before::of(&state, &old)];
        let gone = gone.into_iter().flatten().map(|service| Service {
            removed: Some(self.ring.now()),
            ..Service::clone(service)
        });
        let changes = gone.map(|it| Change::PutService(Arc::new(it))).collect();
        self.commit(request, Answer::Service(old.id), changes)
            .await?;
        Ok(removed(&state, old.id))
    }

    async fn answer_of(&self, request: RequestId) -> Result<ServiceId, Status> {
        // Of two repeats that raced, both get what the first one made.
        answered(&self.ring.stale(), request)?
            .ok_or_else(|| Status::unavailable("the answer is not known here yet; repeat"))
    }
}

/// Says that a service is removed, and its job with it. A repeat is told the same while anything of both is left.
fn removed(state: &State, id: ServiceId) -> v1::RemoveServiceAnswer {
    let service = state.service(id);
    let before = service.and_then(|it| it.update.as_ref()?.before);
    let job = before.and_then(|before| state.service(before.job));
    v1::RemoveServiceAnswer {
        id: id.to_bytes(),
        job: job.map(|job| job.id.to_bytes()).unwrap_or_default(),
        job_name: job.map(|job| job.spec.name.clone()).unwrap_or_default(),
    }
}

/// A new service.
pub(super) fn made(
    id: ServiceId,
    spec: Arc<ServiceSpec>,
    logins: Logins,
    author: Author,
) -> Service {
    Service {
        id,
        version: 0,
        created: author.at,
        updated: author.at,
        revision: 1,
        template: 1,
        templates: BTreeMap::from([(1, Arc::new(spec.task.clone()))]),
        vips: BTreeMap::new(),
        ports: named_ports(&spec),
        removed: None,
        logins,
        history: vec![first_revision(&spec, author)],
        update: None,
        moving: BTreeSet::new(),
        spec,
    }
}

pub(super) fn answered(state: &State, request: RequestId) -> Result<Option<ServiceId>, Status> {
    match state.answered(request).map(|answered| &answered.answer) {
        None => Ok(None),
        Some(Answer::Service(id)) => Ok(Some(*id)),
        Some(_) => Err(Status::invalid_argument(
            "the request id was used for another command",
        )),
    }
}

/// The first thing that is wrong with a new service.
fn checked(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    fitting(state, spec, None)?;
    if state.service_named(&spec.name).is_some() {
        return Err(Status::already_exists(format!(
            "a service called \"{0}\" exists already; choose another --name, or remove it with: \
             skep service rm {0}",
            spec.name
        )));
    }
    Ok(())
}

/// The first thing that is wrong with a spec that takes the place of another, whoever else bears its name.
pub(super) fn fitting(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Status> {
    validate::changed_service(spec, old)
        .map_err(|error| Status::invalid_argument(format!("service {:?}: {error}", spec.name)))?;
    limits::specs_in_use(state, spec)?;
    if templated(state, &spec.task) {
        reached(state, Feature::Templates).map_err(|below| refuse::below(&below))?;
        files::filled(state, spec)?;
    }
    if spec
        .task
        .container
        .mounts
        .iter()
        .any(|it| it.has_tmpfs_options())
    {
        reached(state, Feature::TmpfsOptions).map_err(|below| refuse::below(&below))?;
    }
    let new = |it: &&Constraint| old.is_none_or(|old| !old.task.constraints.contains(it));
    if spec.task.constraints.iter().filter(new).any(names_range) {
        reached(state, Feature::Ranges).map_err(|below| refuse::below(&below))?;
    }
    patient_enough(state, spec)?;
    leaves_the_cluster_its_ports(state, spec, old)?;
    for used in &spec.task.networks {
        let Some(network) = state.network(used.network) else {
            return Err(Status::not_found(format!(
                "network {} does not exist; see what there is with: skep network ls",
                used.network
            )));
        };
        if network.spec.ingress {
            return Err(Status::invalid_argument(
                "--network: the ingress network is used by --publish and cannot be named",
            ));
        }
    }
    Ok(())
}

/// A leader that compares it as text would end the tasks.
fn names_range(constraint: &Constraint) -> bool {
    (constraint.key == Key::Ip && constraint.value.contains('/'))
        || constraint.or.iter().any(names_range)
}

/// A node is not known to be silent before it is down: no service can lose its tasks earlier.
fn patient_enough(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    let least = state.cluster().map(|cluster| cluster.spec.down_after);
    match (spec.lost_after, least) {
        (Some(wanted), Some(least)) if wanted < least => Err(Status::invalid_argument(format!(
            "--lost-after: {wanted:?} is less than {least:?}, after which the cluster takes a node for down; \
             use more, or lower that first: skep swarm update --down-after"
        ))),
        _ => Ok(()),
    }
}

/// What comes to a published port goes to tasks, on every node. With the port of the managers nothing could be decided any
/// more, not even that the service is removed.
fn leaves_the_cluster_its_ports(
    state: &State,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Status> {
    let own = cut_ports(state);
    let taken = |port: &PortSpec| {
        let own = match port.protocol {
            Protocol::Tcp => &own.tcp,
            Protocol::Udp => &own.udp,
        };
        let published = port.published.filter(|number| own.contains(number));
        published.filter(|_| old.is_none_or(|old| !old.ports.contains(port)))
    };
    spec.ports.iter().find_map(taken).map_or(Ok(()), |port| {
        Err(Status::invalid_argument(format!(
            "--publish: port {port} is where nodes of this cluster reach each other, and would lead them to a task; publish \
             another port"
        )))
    })
}

/// The ports the user named; a manager gives the others.
fn named_ports(spec: &ServiceSpec) -> Vec<PortBinding> {
    let named = spec.ports.iter().filter_map(|port| {
        Some(PortBinding {
            protocol: port.protocol,
            target: port.target,
            published: port.published?,
            mode: port.mode,
        })
    });
    named.collect()
}
