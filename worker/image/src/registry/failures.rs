//! Chooses the error to report when all endpoints fail: the registry's own, or its mirror's if the registry is
//! unreachable.

use super::error::{RegistryError, UnreachableKind};
use super::settings::Endpoint;

/// The failures of the endpoints tried so far.
#[derive(Default)]
pub(super) struct Failures {
    own: Option<Failure>,
    mirror: Option<Failure>,
}

struct Failure {
    weight: Weight,
    error: RegistryError,
}

/// How informative a failure is, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    /// The server expects https, which is tried anyway.
    Encrypted,
    Silence,
    Answer,
    /// The registry's own response over https; the plain http port may belong to another server.
    Safe,
}

impl Weight {
    fn of(endpoint: &Endpoint, error: &RegistryError) -> Self {
        match error {
            RegistryError::Unreachable {
                silence: UnreachableKind::Encrypted,
                ..
            } => Self::Encrypted,
            RegistryError::Unreachable { .. } => Self::Silence,
            _ if endpoint.mirror || endpoint.is_plain() => Self::Answer,
            _ => Self::Safe,
        }
    }
}

impl Failures {
    pub(super) fn add(&mut self, endpoint: &Endpoint, error: RegistryError) {
        let kept = match endpoint.mirror {
            true => &mut self.mirror,
            false => &mut self.own,
        };
        let weight = Weight::of(endpoint, &error);
        let before = kept.as_ref().map(|failure| failure.weight);
        // Of two unreachable endpoints report the last; of two responses, the first.
        if before < Some(weight) || (weight, before) == (Weight::Silence, Some(Weight::Silence)) {
            *kept = Some(Failure { weight, error });
        }
    }

    /// Returns whether the registry itself has responded.
    pub(super) fn has_answer(&self) -> bool {
        let own = self.own.as_ref();
        own.is_some_and(|failure| failure.weight >= Weight::Answer)
    }

    pub(super) fn into_error(self, registry: &str) -> RegistryError {
        let error_of = |failure: Failure| failure.error;
        match (self.own.map(error_of), self.mirror.map(error_of)) {
            // Behind a firewall only the mirror is reachable. Otherwise prefer the registry's error: a mirror may lack
            // content.
            (Some(own), Some(mirror)) if own.is_cut_off() => mirror,
            (Some(error), _) | (None, Some(error)) => error,
            (None, None) => RegistryError::Unreachable {
                registry: registry.to_owned(),
                reason: "there is no address for it".to_owned(),
                silence: UnreachableKind::Passing,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(base: &str, mirror: bool) -> Endpoint {
        Endpoint {
            base: base.to_owned(),
            host: "reg.lan".to_owned(),
            trust: super::super::settings::Trust::Anything,
            mirror,
        }
    }

    fn silent(reason: &str) -> RegistryError {
        RegistryError::Unreachable {
            registry: "reg.lan".to_owned(),
            reason: reason.to_owned(),
            silence: UnreachableKind::of(reason),
        }
    }

    fn encrypted() -> RegistryError {
        RegistryError::Unreachable {
            registry: "reg.lan".to_owned(),
            reason: "it speaks TLS".to_owned(),
            silence: UnreachableKind::Encrypted,
        }
    }

    fn wrong(reason: &str) -> RegistryError {
        RegistryError::Wrong {
            registry: "reg.lan".to_owned(),
            what: "it".to_owned(),
            reason: reason.to_owned(),
        }
    }

    fn summary_of(failed: Vec<(&str, bool, RegistryError)>) -> String {
        let mut failures = Failures::default();
        for (base, mirror, error) in failed {
            failures.add(&endpoint(base, mirror), error);
        }
        failures.into_error("reg.lan").to_string()
    }

    #[test]
    fn the_most_informative_error_is_reported() {
        let (own, mirror) = ("https://reg.lan", "http://mirror");
        let plain = "http://reg.lan";
        for (failed, expected) in [
            (vec![], "no address"),
            (vec![(own, false, silent("reset"))], "reset"),
            (
                vec![(mirror, true, wrong("of it")), (own, false, wrong("own"))],
                "own",
            ),
            (
                vec![
                    (mirror, true, wrong("of it")),
                    (own, false, silent("reset")),
                ],
                "reset",
            ),
            (
                vec![
                    (mirror, true, wrong("of it")),
                    (own, false, silent("dns error")),
                ],
                "of it",
            ),
            (
                vec![(own, false, silent("no TLS")), (plain, false, wrong("own"))],
                "own",
            ),
            (
                vec![(plain, false, wrong("another")), (own, false, wrong("own"))],
                "own",
            ),
            (
                vec![(own, false, silent("reset")), (plain, false, encrypted())],
                "reset",
            ),
            (
                vec![(plain, false, encrypted()), (own, false, silent("reset"))],
                "reset",
            ),
        ] {
            let message = summary_of(failed);
            assert!(message.contains(expected), "{message}");
        }
    }
}
