//! A cluster for the tests of routes.

use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::level::KNOWN;
use skep_proto::spec::ServiceSpec;

use crate::builders;
use crate::state::routes::Settings;
use crate::state::{Change, Entry, State};

pub(crate) fn state_with(specs: &[&ServiceSpec], settings: &[(&str, &str)]) -> State {
    let cluster = builders::cluster(KNOWN);
    let mut changes = vec![Change::PutCluster(Arc::new(cluster))];
    for (id, spec) in (1..).zip(specs) {
        let service = builders::service(ServiceId::new(id), (*spec).clone());
        changes.push(Change::PutService(Arc::new(service)));
    }
    let texts = settings
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    let settings = Settings::default().with(&texts.collect()).unwrap();

    let mut state = State::default();
    let entry = Entry {
        changes,
        ..Entry::default()
    };
    let entry = entry.with(vec![state.put_route_settings(settings)]);
    assert!(state.apply(1, &entry).is_fully_applied());
    state
}

pub(crate) fn apply(state: &mut State, operation: Change) {
    let entry = Entry::new(vec![operation]);
    assert!(
        state
            .apply(state.applied().saturating_add(1), &entry)
            .is_fully_applied()
    );
}
