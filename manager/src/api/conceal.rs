//! Replaces the values that may hold a password in the specs that a read token gets.
//!
//! The labels of other programs stay, because Traefik and Prometheus read theirs with such a token.

use std::fmt::Debug;

use sha2::{Digest, Sha256};
use skep_proto::conceal::{self, HIDDEN};
use skep_proto::token::TokenRole;
use skep_proto::wire;

use crate::actor;
use crate::state::State;

/// What a caller gets to see of specs.
#[derive(Clone, Copy)]
pub(super) enum Values {
    Shown,
    /// Each becomes a hash with this key, so that a history still tells what has changed, and nobody can test a guess.
    Hidden([u8; 16]),
}

impl Values {
    /// For a handler that the leader runs, in the task of its call.
    pub(super) fn current(state: &State) -> Self {
        let actor = actor::current_actor();
        let only_reads = actor::token_name(&actor).is_some_and(|name| {
            let stored = state.token_named(name);
            stored.is_none_or(|stored| matches!(stored.token.spec.role, TokenRole::Read))
        });
        if !only_reads {
            return Self::Shown;
        }
        let key = state.cluster().map(|cluster| cluster.tokens.manager);
        Self::Hidden(key.unwrap_or_else(rand::random))
    }

    pub(super) fn in_service(self, service: &mut Option<wire::Service>) {
        let (Self::Hidden(key), Some(service)) = (self, service) else {
            return;
        };
        let hider = Hider(key);
        let earlier = service.history.iter_mut().flat_map(|old| &mut old.spec);
        for spec in service.spec.iter_mut().chain(earlier) {
            hider.labels(spec.labels.iter_mut());
            // They repeat parts of the request of a Docker client.
            spec.echoes.clear();
            self.in_task(&mut spec.task);
        }
        for task in service.templates.values_mut() {
            hider.task(task);
        }
    }

    pub(super) fn in_task(self, task: &mut Option<wire::TaskSpec>) {
        if let (Self::Hidden(key), Some(task)) = (self, task) {
            Hider(key).task(task);
        }
    }
}

struct Hider([u8; 16]);

impl Hider {
    fn hidden(&self, value: &dyn Debug) -> String {
        let hash = Sha256::new_with_prefix(self.0).chain_update(format!("{value:?}"));
        let start = hash.finalize().first_chunk().copied().unwrap_or_default();
        format!("(hidden:{:08x})", u32::from_be_bytes(start))
    }

    fn task(&self, task: &mut wire::TaskSpec) {
        for value in task.log.iter_mut().flat_map(|log| log.options.values_mut()) {
            *value = self.hidden(value);
        }
        let Some(container) = &mut task.container else {
            return;
        };

        self.labels(container.labels.iter_mut());
        self.variables(&mut container.env);
        self.command(&mut container.entrypoint);
        self.command(&mut container.args);
        for hook in container
            .post_start
            .iter_mut()
            .chain(&mut container.pre_stop)
        {
            self.variables(&mut hook.env);
            self.command(&mut hook.command);
        }
        match container
            .health
            .as_mut()
            .and_then(|health| health.test.as_mut())
        {
            Some(wire::health_check::Test::Command(command)) => self.command(&mut command.words),
            Some(wire::health_check::Test::Shell(line)) => *line = self.hidden(line),
            Some(wire::health_check::Test::None(_)) | None => {}
        }

        for mount in &mut container.mounts {
            if let Some(wire::mount::Source::Volume(volume)) = &mut mount.source {
                for value in volume.options.values_mut() {
                    *value = self.hidden(value);
                }
            }
        }
    }

    fn variables(&self, variables: &mut [String]) {
        for variable in variables {
            if let Some((name, _)) = variable.split_once('=') {
                *variable = format!("{name}={}", self.hidden(variable));
            }
        }
    }

    fn command(&self, words: &mut Vec<String>) {
        if !words.is_empty() {
            *words = vec![self.hidden(words)];
        }
    }

    fn labels<'a>(&self, labels: impl Iterator<Item = (&'a String, &'a mut String)>) {
        for (name, value) in labels {
            let shown = conceal::own_label(name, value).into_owned();
            *value = if shown == HIDDEN {
                self.hidden(value)
            } else {
                shown
            };
        }
    }
}
