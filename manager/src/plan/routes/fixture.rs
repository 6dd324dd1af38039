//! A cluster for the tests of routes.

use std::sync::Arc;

use skep_proto::cluster::{Authority, Cluster, ClusterSpec, JoinSecrets};
use skep_proto::ids::{ClusterId, ServiceId};
use skep_proto::spec::ServiceSpec;
use skep_proto::time::WallTime;

use crate::builders;
use crate::state::routes::Settings;
use crate::state::{Change, Entry, LogEntry, Operation, State};

pub(crate) fn state_with(
    feature_level: u32,
    specs: &[&ServiceSpec],
    settings: &[(&str, &str)],
) -> State {
    let cluster = Cluster {
        id: ClusterId::new(1),
        version: 0,
        created: WallTime::default(),
        spec: ClusterSpec::default(),
        authority: Authority {
            certificate: Vec::new(),
            key: Vec::new(),
        },
        tokens: JoinSecrets {
            worker: [1; 16],
            manager: [2; 16],
        },
        feature_level,
        incarnation: 1,
        unlock: None,
        rotation: None,
        volume_moves: Vec::new(),
    };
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
    let entry = LogEntry::new(entry, vec![state.put_route_settings(settings)]);
    assert!(state.apply_log_entry(1, &entry).is_fully_applied());
    state
}

pub(crate) fn apply(state: &mut State, operation: Operation) {
    let entry = LogEntry::new(Entry::default(), vec![operation]);
    assert!(
        state
            .apply_log_entry(state.applied().saturating_add(1), &entry)
            .is_fully_applied()
    );
}
