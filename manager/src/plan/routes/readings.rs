//! Keeps what the Traefik labels of each service say, and reads them again only after a change that concerns them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::spec::ServiceSpec;

use super::traefik::{self, Reader, Reading};
use crate::state::State;
use crate::state::routes::{RouteSources, Settings, have_same_routes};

/// The readings of the stored services.
struct Known {
    sources: RouteSources,
    by_name: BTreeMap<String, (Arc<ServiceSpec>, Arc<Reading>)>,
}

impl Known {
    fn of(state: &State) -> Arc<Self> {
        let memo = &state.route_memos().readings;
        let last = match memo.last::<Self>() {
            Some(last) if last.sources.are_current(state) => return last,
            last => last.filter(|last| last.sources.have_current_settings(state)),
        };

        let mut readings = Readings::with(
            Reader::new(state, state.route_settings(), None),
            last.clone(),
        );
        let specs = || state.routed().map(|(service, _)| &service.spec);
        specs().for_each(|spec| readings.note_change(spec));
        for (name, (old, _)) in last.iter().flat_map(|last| &last.by_name) {
            if state
                .service_named(name)
                .is_none_or(|new| !have_same_routes(old, &new.spec))
            {
                readings
                    .redefined
                    .extend(traefik::defined_names(&old.labels));
            }
        }

        let mut by_name = BTreeMap::new();
        for spec in specs() {
            by_name.insert(spec.name.clone(), (spec.clone(), readings.of(spec)));
        }
        memo.keep(Self {
            sources: state.route_sources(),
            by_name,
        })
    }
}

/// The readings of all services, also with other settings or a changed service.
pub(super) struct Readings<'a> {
    reader: Reader<'a>,
    known: Option<Arc<Known>>,
    /// The middlewares and Traefik's services that may differ from those that `known` was read with.
    redefined: BTreeSet<String>,
}

impl<'a> Readings<'a> {
    pub fn new(state: &'a State, settings: &'a Settings, changed: Option<&'a ServiceSpec>) -> Self {
        let known = std::ptr::eq(settings, &**state.route_settings()).then(|| Known::of(state));
        let mut readings = Self::with(Reader::new(state, settings, changed), known);
        if let Some(spec) = changed {
            readings.note_change(spec);
        }
        readings
    }

    fn with(reader: Reader<'a>, known: Option<Arc<Known>>) -> Self {
        Self {
            reader,
            known,
            redefined: BTreeSet::new(),
        }
    }

    fn note_change(&mut self, spec: &ServiceSpec) {
        let Some(known) = &self.known else { return };
        let old = known.by_name.get(&spec.name).map(|(old, _)| &**old);
        if old.is_none_or(|old| !have_same_routes(old, spec)) {
            for version in old.into_iter().chain([spec]) {
                self.redefined
                    .extend(traefik::defined_names(&version.labels));
            }
        }
    }

    pub fn of(&self, spec: &ServiceSpec) -> Arc<Reading> {
        match self
            .known
            .as_ref()
            .and_then(|known| known.by_name.get(&spec.name))
        {
            Some((old, reading))
                if have_same_routes(old, spec) && reading.uses.is_disjoint(&self.redefined) =>
            {
                reading.clone()
            }
            _ => Arc::new(self.reader.read(spec)),
        }
    }
}
