//! Chooses between the two readings of restic's variables.
//!
//! In `PASSWORD=a #b`, an env file has a comment, but a stored secret may mean the password `a #b`. Only the repository
//! can tell which is right.

use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;
use skep_proto::backup::{Environment, Variables};
use skep_proto::wire::BackupRepository;

use super::BackupError;

/// Remembers the variables that last opened a repository, as a hash, because they are credentials.
#[derive(Default)]
pub(super) struct Reading {
    hasher: RandomState,
    accepted: Mutex<Option<u64>>,
}

impl Reading {
    /// Returns the variables as an env file has them, unless only their literal reading `opens` the repository.
    pub(super) async fn choose<F: Future<Output = bool>>(
        &self,
        repository: &BackupRepository,
        opens: impl Fn(Variables) -> F,
    ) -> Result<Variables, BackupError> {
        let parsed = Environment::parse(&repository.environment)
            .map_err(|error| BackupError::Refused(format!("restic's environment: {error}")))?;
        let Some(literal) = parsed.literal else {
            return Ok(parsed.variables);
        };

        let mut readings = [parsed.variables.clone(), literal].map(|variables| {
            let hash =
                self.hasher
                    .hash_one((&repository.location, &repository.environment, &variables));
            (Some(hash), variables)
        });
        let accepted = *self.accepted.lock();
        readings.sort_by_key(|(hash, _)| *hash != accepted);

        for (hash, variables) in readings {
            if hash == accepted || opens(variables.clone()).await {
                *self.accepted.lock() = hash;
                return Ok(variables);
            }
        }

        // The repository is down, or does not exist yet.
        Ok(parsed.variables)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn the_literal_reading_is_used_only_if_the_repository_needs_it() {
        for (text, password, expected, expected_probes) in [
            ("P=a", "other", "a", 0),
            ("P=a #b", "a", "a", 1),
            ("P=a #b", "a #b", "a #b", 2),
            ("P=a #b", "other", "a", 4),
        ] {
            let repository = BackupRepository {
                environment: text.to_owned(),
                ..Default::default()
            };
            let reading = Reading::default();
            let probes = Cell::new(0);
            let opens = |variables: Variables| {
                probes.set(probes.get() + 1);
                std::future::ready(variables[0].1 == password)
            };

            for _ in 0..2 {
                let variables = reading.choose(&repository, opens).await.unwrap();
                assert_eq!(variables[0].1, expected, "{text}, {password}");
            }
            assert_eq!(probes.get(), expected_probes, "{text}, {password}");
        }
    }
}
