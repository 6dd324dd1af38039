//! Environment variables whose values are never stored.
//!
//! Only the supervisor has the values, in memory. The container's record has the names alone, after all other variables,
//! and the supervisor completes such a name for an exec process.

use super::Bundle;

/// The annotation with the number of secret variables at the end of the environment.
const COUNT: &str = "skep.secret-variables";

fn name(entry: &str) -> &str {
    entry.split('=').next().unwrap_or_default()
}

impl Bundle {
    /// Adds `NAME=value` entries that replace any of the same name. Call it once, after other changes to the environment.
    pub fn set_secret_variables(&mut self, entries: Vec<String>) {
        let count = entries.len();
        let Some(process) = self.spec.process_mut().as_mut().filter(|_| count > 0) else {
            return;
        };
        let mut env = process.env().clone().unwrap_or_default();
        env.retain(|old| entries.iter().all(|new| name(new) != name(old)));
        env.extend(entries);
        process.set_env(Some(env));
        let annotations = self.spec.annotations_mut().get_or_insert_default();
        annotations.insert(COUNT.to_owned(), count.to_string());
    }

    /// Removes the secret values from a copy of its environment.
    pub(crate) fn redact(&self, env: &mut [String]) {
        let annotations = self.spec.annotations().as_ref();
        let count = annotations.and_then(|all| all.get(COUNT)?.parse().ok());
        for entry in env.iter_mut().rev().take(count.unwrap_or(0)) {
            *entry = name(entry).to_owned();
        }
    }
}
