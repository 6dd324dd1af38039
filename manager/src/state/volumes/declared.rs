//! Which volumes a stack has declared. Once no spec names a volume, only its record can tell. Pure.

use std::collections::BTreeSet;

use skep_proto::backup::is_bind;
use skep_proto::glob;
use skep_proto::level::Feature;
use skep_proto::service::Service;
use skep_proto::spec::{MountSource, STACK_LABEL};

use crate::state::State;

/// Returns a name with `*` for each template, such as `{{.Task.Slot}}`.
fn pattern(name: &str) -> String {
    let parts = name
        .split("{{")
        .map(|part| part.split_once("}}").map_or(part, |(_, rest)| rest));
    Vec::from_iter(parts).join("*")
}

/// Returns the pattern of each named volume of a service, with whether its own stack has declared it.
pub(crate) fn mounted(service: &Service) -> impl Iterator<Item = (String, bool)> {
    let stack = service.spec.labels.get(STACK_LABEL);
    let mounts = service.spec.task.container.mounts.iter();
    mounts.filter_map(move |mount| match &mount.source {
        MountSource::Volume(volume) => Some((
            pattern(volume.name.as_ref()?),
            stack.is_some() && volume.labels.get(STACK_LABEL) == stack,
        )),
        _ => None,
    })
}

impl State {
    /// Returns the volumes that a service's spec stands for, each with whether it is declared or anonymous. They need not exist.
    pub(crate) fn volumes_in_spec(&self, service: &Service) -> Vec<(String, bool)> {
        let patterns = Vec::from_iter(mounted(service));
        let mut found = patterns.clone();
        found.retain(|(name, _)| !name.contains('*'));

        let tasks = self.tasks_of(service.id);
        let used = tasks.flat_map(|task| self.volumes_of(task.id));
        let used = BTreeSet::from_iter(used.chain(self.volumes_used_by(&service.spec.name)));
        for name in used.into_iter().filter(|name| !is_bind(name)) {
            if self
                .volume(name)
                .is_some_and(|volume| volume.anonymous.is_some())
            {
                found.push((name.clone(), true));
            }
            let templates = patterns.iter().filter(|(pattern, _)| pattern.contains('*'));
            let matching = templates.filter(|(pattern, _)| glob::matches(pattern, name));
            found.extend(matching.map(|(_, is_declared)| (name.clone(), *is_declared)));
        }
        found
    }

    /// Records whose volumes `old` has, if it is removed or gets other mounts.
    pub(in crate::state) fn note_left_volumes(&mut self, old: &Service, new: Option<&Service>) {
        let Some(stack) = old.spec.labels.get(STACK_LABEL) else {
            return;
        };
        let keeps_them = new.is_some_and(|new| {
            new.removed.is_none()
                && new.spec.task.container.mounts == old.spec.task.container.mounts
        });
        if keeps_them || old.removed.is_some() || !self.has(Feature::Releases) {
            return;
        }

        for (name, is_declared) in self.volumes_in_spec(old) {
            self.edit_volume(&name, |edit| {
                let left_by = &mut edit.volume.left_by;
                if is_declared {
                    left_by.insert(old.spec.name.clone(), stack.clone());
                } else {
                    // The files have made it external, which keeps it.
                    left_by.retain(|_, earlier| earlier != stack);
                }
            });
        }
    }
}
