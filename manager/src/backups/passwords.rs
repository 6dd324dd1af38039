//! Decides whether the data of one service may hold other passwords than a second service has. Pure.
//!
//! A database takes its passwords from secrets, configs or variables when it starts empty, and keeps them in its data.

use std::collections::BTreeSet;

use skep_proto::file::Content;
use skep_proto::service::Service;

use super::Refusal;
use super::catalog::{self, Snapshot};
use crate::state::State;

/// All that a task of a service is given. The names of files differ between stacks, so only their contents count.
#[derive(PartialEq, Eq, Default)]
struct Inputs<'a> {
    variables: BTreeSet<&'a String>,
    contents: BTreeSet<&'a [u8]>,
}

fn inputs<'a>(state: &'a State, service: &'a Service) -> Inputs<'a> {
    let files = state.given(&service.spec.task).into_iter();
    let contents = files.filter_map(|given| state.content(given.file, given.revision));
    Inputs {
        variables: service.spec.task.container.env.iter().collect(),
        contents: contents.map(Content::bytes).collect(),
    }
}

/// Fails unless `service` has nothing that could be a password, or the same as the service of the backup had. `source` is
/// that service, if it exists and the caller may learn about its secrets.
pub(crate) fn check_same(
    state: &State,
    snapshot: &Snapshot,
    source: Option<&Service>,
    service: &Service,
) -> Result<(), Refusal> {
    let is_as_then = snapshot.is_own(state) && catalog::changed_files(state, snapshot).is_none();
    let theirs = source
        .filter(|_| is_as_then)
        .map(|source| inputs(state, source));
    let own = inputs(state, service);
    if own == Inputs::default() || theirs == Some(own) {
        return Ok(());
    }
    Err(Refusal(format!(
        "the data may hold the passwords of {0}, whose secrets, configs and variables are not known to be the same; give a \
         command that sets those of {1}: skep backup restore {1} --from {0} -- COMMAND, or add --as-is",
        snapshot.service, service.spec.name
    )))
}
