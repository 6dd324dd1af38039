//! Turns a user's choice of a copy into an operation. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;

use crate::plan::volume_home::{Policy, Subject, is_live};
use crate::plan::{filter, moved_data, suitability};
use crate::state::volumes::{Presence, Volume};
use crate::state::{State, VolumeOperation, VolumeUser};

/// The arguments of `volume use`.
#[derive(Clone, Debug, Default)]
pub struct Choice {
    /// The volume.
    pub name: String,
    /// The node. With `empty`, the least loaded one that suits is the default.
    pub node: Option<NodeId>,
    /// `SERVICE` or `SERVICE.SLOT`; empty for all users, if they share one copy.
    pub service: String,
    /// Starts with a new volume.
    pub empty: bool,
}

/// Returns the operation that makes a copy current.
///
/// # Errors
/// Fails with the reason why the choice is unclear or would stop a task for good.
pub fn choose(state: &State, choice: &Choice) -> Result<VolumeOperation, String> {
    let name = &choice.name;
    let record = state
        .volume(name)
        .ok_or_else(|| "no node has it; see: skep volume ls --cluster".to_owned())?;
    if moved_data::all(state)
        .iter()
        .any(|it| it.phase.is_active() && it.has(name))
    {
        return Err("it is being moved; wait for that, or cancel it".to_owned());
    }
    let users = users(state, record, choice)?;
    if choice.empty && users.is_empty() {
        return Err("no service uses it".to_owned());
    }
    let subjects = users
        .iter()
        .filter_map(|user| Subject::of_slot(state, state.service_named(&user.service)?, user.slot));
    let subjects: Vec<Subject<'_>> = subjects
        .filter(|it| it.volumes.iter().any(|it| it.name == *name))
        .collect();
    let check = |node: &Node| check_node(state, record, choice, (&users, &subjects), node);
    let node = match choice.node.and_then(|id| state.node(id)) {
        Some(node) => check(node).map(|()| node.id)?,
        None if choice.empty => {
            let others = subjects
                .iter()
                .flat_map(|it| it.own_bindings())
                .filter(|it| it.0 != name);
            let others: BTreeSet<NodeId> = others.map(|it| it.2.node).collect();
            let fits = |node: &Node| {
                let is_own = record.users_on(node.id).next().is_some();
                let fits =
                    |it: &Subject<'_>| filter::unfit(state, it.service, it.spec, node).is_none();
                suitability::takes_tasks(node) && (is_own || subjects.iter().all(fits))
            };
            let nodes = state.nodes().filter(|it| fits(it) && check(it).is_ok());
            let rank = |id: NodeId| {
                (
                    !others.contains(&id),
                    record.copies.contains_key(&id),
                    state.load_of(id).tasks,
                )
            };
            let best = nodes.map(|it| it.id).min_by_key(|it| rank(*it));
            best.ok_or_else(|| {
                let mut fit = state.nodes().filter(|it| fits(it));
                let reason = fit.find_map(|it| check(it).err());
                reason.unwrap_or_else(|| {
                    "no node can take its tasks; name one with --node to see why".to_owned()
                })
            })?
        }
        None => return Err("name a node with --node, or use --empty".to_owned()),
    };
    Ok(VolumeOperation::Use {
        name: name.clone(),
        node,
        users,
        // No node lists its directories, so each is taken as it is.
        empty: choice.empty || is_bind(name),
    })
}

/// Returns the choices that go with `chosen`: the volumes of a task are one set, so its others come from the same node.
///
/// # Errors
/// Fails if the node lacks one of them, and the task would start with an empty volume in its place.
pub(crate) fn choose_others(
    state: &State,
    chosen: &VolumeOperation,
) -> Result<Vec<VolumeOperation>, String> {
    let VolumeOperation::Use {
        name,
        node,
        users,
        empty,
    } = chosen
    else {
        return Ok(Vec::new());
    };
    let subjects = users
        .iter()
        .filter_map(|user| Subject::of_slot(state, state.service_named(&user.service)?, user.slot));

    let mut others = Vec::new();
    for subject in subjects {
        for (other, record, binding) in subject.own_bindings() {
            let goes_along = is_bind(name) && is_bind(other);
            if other == name || binding.node == *node || *empty && !goes_along {
                continue;
            }
            let (host, user) = (state.host(*node), &subject.user);
            if goes_along
                || record
                    .copies
                    .get(node)
                    .is_some_and(|copy| copy.presence > Presence::Expected)
            {
                let choice = Choice {
                    name: other.clone(),
                    node: Some(*node),
                    service: user.to_string(),
                    empty: false,
                };
                let operation = choose(state, &choice)
                    .map_err(|reason| format!("{user} also mounts volume {other}: {reason}"))?;
                others.push(operation);
            } else if subject.policy() != Policy::Wait
                && record.usable(binding.node).is_some()
                && !state.is_down(binding.node)
            {
                return Err(format!(
                    "{user} also mounts volume {other}, which node {host} lacks; restore that volume there too"
                ));
            }
        }
    }
    Ok(others)
}

/// Returns the users that a choice is for: those with a copy, and those whose first task is placed or waits.
fn users(state: &State, record: &Volume, choice: &Choice) -> Result<Vec<VolumeUser>, String> {
    let pending = state
        .pending()
        .filter_map(|task| Subject::of_task(state, task));
    let pending = pending.filter(|it| {
        it.volumes
            .iter()
            .any(|volume| volume.name == choice.name && volume.exclusive)
    });
    let mut users: BTreeMap<VolumeUser, Option<NodeId>> =
        pending.map(|it| (it.user, None)).collect();
    let placed = record
        .mounts
        .iter()
        .filter(|(_, it)| it.binds)
        .map(|((user, _), it)| (user, &it.binding));
    users.extend(
        placed
            .chain(&record.users)
            .map(|(user, it)| (user.clone(), Some(it.node))),
    );
    let names = |users: &BTreeMap<VolumeUser, _>| {
        let names: Vec<String> = users.keys().take(5).map(ToString::to_string).collect();
        names.join(", ")
    };
    if !choice.service.is_empty() {
        let all = names(&users);
        users.retain(|user, _| {
            *user.service == choice.service || user.to_string() == choice.service
        });
        if users.is_empty() {
            return Err(format!("{} is not among its users ({all})", choice.service));
        }
    }
    if users.values().flatten().collect::<BTreeSet<_>>().len() > 1 {
        return Err(format!(
            "its users ({}) have separate copies; name one with --service SERVICE.SLOT",
            names(&users)
        ));
    }
    Ok(users.into_keys().collect())
}

fn check_node(
    state: &State,
    record: &Volume,
    choice: &Choice,
    (users, subjects): (&[VolumeUser], &[Subject<'_>]),
    node: &Node,
) -> Result<(), String> {
    let host = &node.description.hostname;
    let copy = record.copies.get(&node.id);
    let is_path = is_bind(&choice.name);
    if copy.is_none() && !choice.empty && !is_path {
        return Err(format!(
            "node {host} does not have it; see: skep volume ls --cluster"
        ));
    }
    if choice.empty
        && !is_path
        && copy.is_some_and(|it| {
            it.closed || it.shared || it.is_external() || suitability::is_outdated(node)
        })
    {
        return Err(format!(
            "the copy on node {host} cannot be renamed; choose another node, or remove the copy first with: skep volume rm \
             {} --node {host}",
            choice.name
        ));
    }
    let refused = state.check_choice(&choice.name, node.id, users, choice.empty || is_path);
    refused.map_err(|error| error.to_string())?;
    for subject in subjects {
        let mut tasks = state.tasks_in(subject.service.id, subject.user.slot);
        if let Some(unfit) =
            suitability::unsuitable(subject.spec, node).filter(|_| tasks.any(|it| is_live(it)))
        {
            return Err(format!(
                "{} cannot run on node {host}: {}; change its constraints, or scale it to 0 first",
                subject.user,
                unfit.text()
            ));
        }
    }
    Ok(())
}
