//! Reserves the names of containers, and finds a container by what a user has typed.

use std::sync::Arc;

use skep_proto::container_id;
use skep_proto::ids::TaskId;

use super::Containers;
use crate::containers::entry::{Entry, Owner};
use crate::containers::error::{Error, NotFound};

pub(super) fn is_wanted(entry: &Entry, only: Option<Owner>) -> bool {
    only.is_none_or(|owner| owner == entry.owner()) && entry.is_listed()
}

impl Containers {
    /// Takes a name for a container, beside the one that it has.
    pub(crate) fn reserve_name(&self, name: &str, id: TaskId) -> Result<(), Error> {
        skep_proto::validate::container_name(name)?;
        let mut rows = self.rows();
        if let Some(holder) = rows.names.get(name) {
            // Clients recognise Docker's words.
            let holder = container_id::for_docker(&holder.to_string());
            return Err(Error::Conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use by container \"{holder}\"; remove or rename that container"
            )));
        }
        rows.names.insert(name.to_owned(), id);
        Ok(())
    }

    /// Frees a name, if this container has it.
    pub(crate) fn release_name(&self, name: &str, id: TaskId) {
        self.rows().release_name(name, id);
    }

    /// Gives a container the name of its record back, unless another one has taken that.
    pub(crate) fn restore_name(&self, entry: &Entry) {
        self.rows().claim_name(entry);
    }

    /// Finds a container by its name, else by its ID, else by a prefix of that. `only` leaves out those of the other owner.
    pub(crate) fn find(
        &self,
        reference: &str,
        only: Option<Owner>,
    ) -> Result<Arc<Entry>, NotFound> {
        let rows = self.rows();
        let prefix = container_id::shorten(reference);
        let candidates = [
            rows.names.get(reference).copied(),
            // The container of a task keeps answering to the task's ID after a user has started it again.
            reference.parse().ok().map(TaskId::to_standalone),
            prefix.parse().ok(),
        ];
        let mut exact = candidates
            .iter()
            .filter_map(|id| rows.entries.get(id.as_ref()?));
        if let Some(entry) = exact.find(|entry| is_wanted(entry, only)) {
            return Ok(Arc::clone(entry));
        }

        // Lists and logs print a task's name with a shortened ID.
        let printed = skep_proto::task::split_name(reference);
        let mut found = rows.entries.values().filter(|entry| {
            let id = entry.id.to_string();
            let begins = match printed {
                Some((slot, prefix)) => {
                    id.starts_with(prefix) && entry.record().name == format!("{slot}.{id}")
                }
                None => !prefix.is_empty() && id.starts_with(prefix),
            };
            begins && is_wanted(entry, only)
        });
        match (found.next(), found.next()) {
            (Some(entry), None) => Ok(Arc::clone(entry)),
            (Some(_), Some(_)) => Err(NotFound::Several(reference.to_owned())),
            (None, _) => Err(NotFound::None(reference.to_owned())),
        }
    }

    /// Like [`Self::find`], but refuses the container of a task.
    pub(crate) fn find_of_user(&self, reference: &str) -> Result<Arc<Entry>, Error> {
        let entry = self.find(reference, None)?;
        match entry.owner() {
            Owner::User => Ok(entry),
            Owner::Task => Err(Error::owned_by_task(reference)),
        }
    }
}
