//! Tries the desired state of a stack on a copy of the cluster's. Each change goes through the rules of its own command, and
//! then through `apply`.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::file::FileId;
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::network::NetworkSpec;
use skep_proto::{validate, wire};
use tonic::Status;

use super::request::{Submission, WantedFile};
use crate::access::{Access, Lacking};
use crate::api::{Control, files, networks, warnings};
use crate::jobs;
use crate::rpc::errors;
use crate::state::stacks::Staged;
use crate::state::{ApplyError, Change, Entry, State};

/// Why the change at `index` is refused.
pub(super) struct Refusal {
    pub index: u32,
    /// The option to blame, if one is known.
    pub field: &'static str,
    pub status: Status,
}

impl Refusal {
    pub fn at(index: u32) -> impl Fn(Status) -> Self + Copy {
        Self::blaming(index, "")
    }

    pub fn blaming(index: u32, field: &'static str) -> impl Fn(Status) -> Self + Copy {
        move |status| Self {
            index,
            field,
            status,
        }
    }
}

/// All that a deploy changes.
pub(super) struct Draft {
    /// The state with the changes so far.
    pub state: State,
    /// Those of networks, secrets and configs.
    pub changes: Vec<Change>,
    pub removals: Vec<Change>,
    pub staged: Vec<Staged>,
    /// The names of the client's objects that change.
    pub names: BTreeSet<String>,
    pub response: wire::CheckChangesAnswer,
    /// The real IDs, by those that the client has made up.
    pub networks: BTreeMap<NetworkId, NetworkId>,
    pub files: BTreeMap<FileId, FileId>,
    /// The secrets and configs that change, or that a service has in an older revision; each with the position of its message.
    pub rotated: BTreeMap<FileId, u32>,
    /// The services that need new tasks for those.
    pub behind: BTreeSet<ServiceId>,
    /// What the token lacks for the networks and builds. It is refused with what it lacks for the services.
    pub lacking: Lacking,
}

/// Also validates the new networks.
fn lacking_rights(state: &State, submission: &Submission) -> Result<Lacking, Refusal> {
    let mut networks = Vec::new();
    for (index, _, spec) in &submission.networks {
        validate::network(spec).map_err(|error| Refusal::at(*index)(errors::invalid(&error)))?;
        networks.push(spec);
    }
    Access::current(state)
        .and_then(|access| access.lacking_beside_specs(networks, &submission.uses))
        .map_err(Refusal::at(0))
}

impl Control {
    pub(super) async fn draft(
        &self,
        state: State,
        submission: Submission,
    ) -> Result<Draft, Refusal> {
        let state = state.at(self.store.now());
        let lacking = lacking_rights(&state, &submission)?;
        let mut draft = Draft {
            lacking,
            state: state.clone(),
            changes: Vec::new(),
            removals: Vec::new(),
            staged: Vec::new(),
            names: BTreeSet::new(),
            response: wire::CheckChangesAnswer::default(),
            networks: BTreeMap::new(),
            files: BTreeMap::new(),
            rotated: BTreeMap::new(),
            behind: BTreeSet::new(),
        };
        for (index, id) in submission.removals {
            draft.remove(index, id)?;
        }
        for (index, id, spec) in submission.networks {
            draft.add_network(index, id, &spec)?;
        }

        let edited = submission.services.iter().filter_map(|wanted| {
            state
                .service_named(&wanted.spec.name)
                .filter(|old| *old.spec != wanted.spec)
        });
        let edited = Vec::from_iter(edited.map(|service| service.id));
        for file in submission.files {
            self.add_file(&mut draft, file, &edited).await?;
        }

        self.stage_services(
            &state,
            &mut draft,
            submission.services,
            &submission.images_from,
        )
        .await?;
        let mut seen = BTreeSet::new();
        draft
            .response
            .warnings
            .retain(|warning| seen.insert(warning.clone()));
        Ok(draft)
    }

    async fn add_file(
        &self,
        draft: &mut Draft,
        wanted: WantedFile,
        edited: &[ServiceId],
    ) -> Result<(), Refusal> {
        let WantedFile {
            index,
            id,
            spec,
            content,
        } = wanted;
        let name = spec.name.clone();
        let mut users = Vec::new();
        let change = if let Some(old) = draft.state.file_named(id.kind(), &name).cloned() {
            let renewal = self.file_renewal(&draft.state, &old, spec, content, edited.to_vec());
            let renewal = renewal.await.map_err(Refusal::at(index))?;
            draft.files.insert(id, old.id);
            if renewal.change.is_none() && renewal.behind.is_empty() {
                return Ok(());
            }
            draft.rotated.insert(old.id, index);
            draft.behind.extend(renewal.behind);
            users = files::users(&draft.state, &old);
            renewal.change
        } else {
            let new = FileId::new(id.kind(), rand::random());
            draft.files.insert(id, new);
            Some(
                self.file_creation(&draft.state, new, spec, content)
                    .map_err(Refusal::at(index))?,
            )
        };

        if let Some(change) = change {
            draft.try_change(index, &change)?;
            draft.changes.push(change);
        }
        draft.add_effect(
            name,
            wire::PlannedEffect {
                index,
                users,
                ..Default::default()
            },
        );
        Ok(())
    }
}

impl Draft {
    fn remove(&mut self, index: u32, id: ServiceId) -> Result<(), Refusal> {
        let Some(old) = self
            .state
            .service(id)
            .filter(|old| old.removed.is_none())
            .cloned()
        else {
            return Ok(());
        };
        Access::current(&self.state)
            .and_then(|access| access.check_service(&old))
            .map_err(Refusal::at(index))?;

        for change in jobs::removal(&self.state, &old, self.state.time()) {
            self.try_change(index, &change)?;
            self.removals.push(change);
        }
        self.add_effect(
            old.spec.name.clone(),
            wire::PlannedEffect {
                index,
                ..Default::default()
            },
        );
        Ok(())
    }

    fn add_network(
        &mut self,
        index: u32,
        id: NetworkId,
        spec: &NetworkSpec,
    ) -> Result<(), Refusal> {
        // An attempt that was cut short may have created it.
        if let Some(same) = self
            .state
            .network_named(&spec.name)
            .filter(|network| network.spec == *spec)
        {
            self.networks.insert(id, same.id);
            return Ok(());
        }

        let new = NetworkId::new(rand::random());
        let change =
            networks::authorized_creation(&self.state, new, spec).map_err(Refusal::at(index))?;
        self.try_change(index, &change)?;
        self.changes.push(change);
        self.networks.insert(id, new);
        self.response
            .warnings
            .extend(warnings::of_network(&self.state, new));
        self.add_effect(
            spec.name.clone(),
            wire::PlannedEffect {
                index,
                ..Default::default()
            },
        );
        Ok(())
    }

    pub fn add_effect(&mut self, name: String, effect: wire::PlannedEffect) {
        self.names.insert(name);
        self.response.effects.push(effect);
    }

    pub fn try_change(&mut self, index: u32, change: &Change) -> Result<(), Refusal> {
        let entry = Entry {
            time: self.state.time(),
            atomic: true,
            changes: vec![change.clone()],
            ..Entry::default()
        };
        let outcome = self.state.apply(self.state.meta().index + 1, &entry);
        let field = match outcome.dropped.first().map(|dropped| &dropped.reason) {
            Some(ApplyError::PortTaken { .. }) => "--publish",
            _ => "",
        };
        errors::check(&outcome).map_err(Refusal::blaming(index, field))
    }
}
