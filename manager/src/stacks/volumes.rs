//! Finds the volumes of a stack, and deletes them after its services. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::NodeId;

use super::{Pass, entry};
use crate::decision::Call;
use crate::plan::standby_copy;
use crate::state::stacks::{Release, stack_of};
use crate::state::volumes::declared::mounted;
use crate::state::volumes::{Presence, Volume, is_wanted};
use crate::state::{Entry, StandbyChange, StandbyPhase, State, VolumeOperation};

/// A node refuses until the containers of the ended tasks are removed, and then has to report its new list.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// The names of the volumes that a stack has declared, and of its anonymous ones. They need not exist.
#[derive(Default)]
pub(crate) struct StackVolumes {
    pub own: BTreeSet<String>,
    /// A service outside the stack uses them, or has used them.
    pub shared: BTreeSet<String>,
}

/// Returns the volumes of a stack's services, and those that its earlier services and versions have left.
pub(crate) fn of(state: &State, stack: &str) -> StackVolumes {
    let left = state
        .all_volumes()
        .filter(|(_, volume)| volume.left_by.values().any(|owner| owner == stack));
    let mut names = BTreeSet::from_iter(left.map(|(name, _)| name.clone()));
    let mut declared = BTreeSet::new();
    for service in state.stack_services(stack) {
        for (name, is_declared) in state.volumes_in_spec(service) {
            if is_declared {
                declared.insert(name);
            } else {
                names.remove(&name);
            }
        }
    }
    names.append(&mut declared);

    // A template may stand for any name, so the records have to tell whether its service uses one.
    let others = state.services().filter(|other| {
        other.removed.is_none() && stack_of(&other.spec).is_none_or(|theirs| theirs != stack)
    });
    let foreign =
        BTreeSet::from_iter(others.flat_map(|other| mounted(other).map(|(name, _)| name)));
    let (shared, own) = names.into_iter().partition(|name| {
        foreign.contains(name)
            || state.volume_with_former(name).any(|(name, volume)| {
                foreign.contains(name) || has_other_user(state, stack, volume)
            })
    });
    StackVolumes { own, shared }
}

fn has_other_user(state: &State, stack: &str, volume: &Volume) -> bool {
    let is_or_was_member = |name: &str| match state.service_named(name) {
        Some(service) => stack_of(&service.spec).is_some_and(|own| own == stack),
        None => {
            let mut releases = state.releases(stack).iter();
            match volume.left_by.get(name) {
                Some(owner) => owner == stack,
                None => releases.any(|release| release.services.contains_key(name)),
            }
        }
    };
    // The job of `service run` or `--before-update` is in no release, and is named after its service.
    let was_own_job = |name: &str| {
        let of = name.rsplit_once('.').map(|(service, _)| service);
        state.service_named(name).is_none() && of.is_some_and(is_or_was_member)
    };
    let mounting = volume.mounts.keys().map(|(user, _)| user);
    let mut users = volume.users.keys().chain(mounting);
    users.any(|user| !is_or_was_member(&user.service) && !was_own_job(&user.service))
}

fn given_up(release: &Release, error: String) -> Entry {
    let failed = Release {
        error,
        ..release.clone()
    };
    entry(failed, Vec::new())
}

impl Pass<'_> {
    /// Has the nodes delete the volumes of a removal, and records when none is left or why one stays.
    pub(super) fn delete_volumes(&mut self, release: &Release) -> Option<Entry> {
        let state = self.state;
        let names = BTreeSet::from_iter(release.doomed_volumes());

        // A standby copy whose source is gone may be the last one, and is kept as an outdated volume. So it goes first.
        let mut standbys = state.standbys();
        if let Some(copy) = standbys.find(|copy| names.iter().any(|name| copy.has(name))) {
            let volumes = copy.volumes.join(", ");
            let mut nodes = [copy.source, copy.node].into_iter();
            if let Some(node) =
                nodes.find(|node| state.node(*node).is_some() && state.is_down(*node))
            {
                let error = format!(
                    "volume {volumes} has a copy on {}, which is down",
                    state.host(node)
                );
                return Some(given_up(release, error));
            }
            // The node lists that volume only later, so a success now could be false.
            let stays =
                copy.phase == StandbyPhase::Active && standby_copy::has_lost_source(state, copy);
            let error = format!(
                "the standby copy of {volumes} has no source, and becomes an outdated volume first"
            );
            let end = VolumeOperation::Standby(copy.id, StandbyChange::End);
            return stays.then(|| given_up(release, error).with(vec![end.into()]));
        }

        let mut copies: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        let mut is_mounted = false;
        for (name, volume) in names.iter().flat_map(|name| state.volume_with_former(name)) {
            let mut mounts = volume.mounts.keys();
            if let Some((user, _)) = mounts.find(|(user, task)| {
                state.service_named(&user.service).is_some() && is_wanted(state, *task)
            }) {
                return Some(given_up(release, format!("{user} uses volume {name} now")));
            }
            if let Some(node) = volume.copies.keys().find(|node| state.is_down(**node)) {
                let error = format!("volume {name} is on {}, which is down", state.host(*node));
                return Some(given_up(release, error));
            }

            is_mounted |= !volume.mounts.is_empty();
            for (node, copy) in &volume.copies {
                if copy.presence > Presence::Expected {
                    copies.entry(*node).or_default().push(name.clone());
                }
            }
        }
        if is_mounted {
            return None;
        }

        let mut is_done = true;
        for (node, names) in copies {
            match self.delete_copies(node, names) {
                Ok(are_gone) => is_done &= are_gone,
                Err(error) => return Some(given_up(release, error.to_string())),
            }
        }
        is_done.then(|| {
            let mut done = release.clone();
            done.volumes.clear();
            entry(done, Vec::new())
        })
    }

    /// Returns whether the copies are gone. One that its node has never listed stays in the records.
    fn delete_copies(&mut self, node: NodeId, names: Vec<String>) -> Result<bool, NotDeleted> {
        let state = self.state;
        let is_listed = names.iter().any(|name| {
            let copy = state
                .volume(name)
                .and_then(|volume| volume.copies.get(&node));
            copy.is_some_and(|copy| copy.presence == Presence::Listed)
        });
        let call = Call::DeleteCopies(node, names);
        let id = call.id();
        self.decisions.run(call);

        let calls = &self.observed.calls;
        let Some(record) = calls.get(&id) else {
            return Ok(false);
        };
        if calls.is_done(&id) && !is_listed {
            return Ok(true);
        }
        let has_ended = calls.is_done(&id) || record.error.is_some();
        if has_ended && self.has_come(record.since.after(NODE_TIMEOUT)) {
            let reason = record.error.as_ref().map(|error| error.message.clone());
            return Err(NotDeleted {
                host: state.host(node),
                reason: reason.unwrap_or_else(|| "it still lists them".to_owned()),
            });
        }
        Ok(false)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{host} has not deleted its copies: {reason}")]
struct NotDeleted {
    host: String,
    reason: String,
}
