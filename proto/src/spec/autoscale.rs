//! The settings of a service whose replica count follows its CPU use.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Mode, ServiceSpec, TaskSpec};
use crate::unit;

/// The settings of `--autoscale`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Autoscale {
    /// Minimum number of replicas.
    pub min: u32,
    /// Maximum number of replicas.
    pub max: u32,
    /// The target CPU use of a task, in percent of its reservation, else of its limit, else of one core.
    pub cpu_percent: u32,
    /// The stabilisation window: how long fewer replicas must have been enough before the service is scaled down.
    pub window: Duration,
}

impl Autoscale {
    /// The default stabilisation window.
    pub const WINDOW: Duration = Duration::from_secs(300);

    /// Parses a CPU target such as `70` or `70%`.
    ///
    /// # Errors
    /// Fails unless it is a whole number.
    pub fn percent(text: &str) -> Result<u32, String> {
        let number = text.trim_suffix('%').parse();
        number.map_err(|_| format!("\"{text}\" is not a whole percentage such as 70"))
    }

    /// Returns the allowed replica count that is nearest to `replicas`.
    pub fn limit(self, replicas: u32) -> u32 {
        replicas.min(self.max).max(self.min)
    }
}

impl FromStr for Autoscale {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXAMPLE: &str = "expected min=NUMBER,max=NUMBER,cpu=PERCENT[,window=DURATION]";
        let (mut min, mut max, mut cpu, mut window) = (None, None, None, None);
        for field in text.split(',').map(str::trim) {
            let (key, value) = field.split_once('=').unwrap_or((field, ""));
            let count = || {
                let number = value.parse::<u32>();
                number.map_err(|_| format!("{key}: \"{value}\" is not a number of replicas"))
            };
            let repeated = match key {
                "min" => min.replace(count()?).is_some(),
                "max" => max.replace(count()?).is_some(),
                "cpu" => cpu.replace(Self::percent(value)?).is_some(),
                "window" => window.replace(unit::duration(value)?).is_some(),
                _ => return Err(format!("unknown key \"{key}\"; {EXAMPLE}")),
            };
            if repeated {
                return Err(format!("{key} is given twice"));
            }
        }
        Ok(Self {
            min: min.unwrap_or(1),
            max: max.ok_or_else(|| format!("max is missing; {EXAMPLE}"))?,
            cpu_percent: cpu.ok_or_else(|| format!("cpu is missing; {EXAMPLE}"))?,
            window: window.unwrap_or(Self::WINDOW),
        })
    }
}

impl fmt::Display for Autoscale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "min={},max={},cpu={}",
            self.min, self.max, self.cpu_percent
        )?;
        match self.window {
            Self::WINDOW => Ok(()),
            window => write!(f, ",window={}", unit::duration_text(window)),
        }
    }
}

impl TaskSpec {
    /// Returns the CPU use of a task that counts as 100 %, in billionths of a core.
    pub fn cpu_basis(&self) -> u64 {
        let reserved = Some(self.reservations.nano_cpus).filter(|it| *it > 0);
        reserved.or(self.limits.nano_cpus).unwrap_or(1_000_000_000)
    }
}

impl ServiceSpec {
    /// Sets the replica count of an autoscaled spec that replaces `old`: the autoscaler's count stays, within the new
    /// limits.
    pub fn keep_autoscaled_count(&mut self, old: Option<&Self>) {
        let (Some(autoscale), Mode::Replicated { replicas }) = (self.autoscale, &mut self.mode)
        else {
            return;
        };
        let current = old.and_then(|old| old.autoscale.and(old.mode.replicas()));
        *replicas = autoscale.limit(current.unwrap_or(*replicas));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ContainerSpec;

    #[test]
    fn settings_are_parsed_or_refused_with_a_reason() {
        for (text, expected) in [
            ("min=2,max=10,cpu=70", "min=2,max=10,cpu=70"),
            ("cpu=70%, max=3,window=30s", "min=1,max=3,cpu=70,window=30s"),
            ("max=3", "cpu is missing"),
            ("max=3,cpu=0.7", "not a whole percentage"),
            ("max=3,max=4,cpu=1", "max is given twice"),
            ("max=-1,cpu=1", "not a number of replicas"),
            ("memory=1", "unknown key"),
        ] {
            let found = text
                .parse::<Autoscale>()
                .map_or_else(|error| error, |it| it.to_string());
            assert!(found.contains(expected), "{text}: {found}");
        }
    }

    #[test]
    fn a_new_spec_keeps_the_count_within_its_limits() {
        let spec = |replicas, autoscale: &str| ServiceSpec {
            mode: Mode::Replicated { replicas },
            autoscale: autoscale.parse().ok(),
            ..ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("app")))
        };
        for (old, mut new, expected) in [
            (spec(7, "max=9,cpu=1"), spec(2, "max=9,cpu=1"), 7),
            (spec(7, "max=9,cpu=1"), spec(2, "max=5,cpu=1"), 5),
            (spec(7, "max=9,cpu=1"), spec(2, ""), 2),
            (spec(7, ""), spec(1, "min=3,max=9,cpu=1"), 3),
        ] {
            new.keep_autoscaled_count(Some(&old));
            assert_eq!(new.mode.replicas(), Some(expected));
        }
    }
}
