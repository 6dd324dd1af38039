//! The options for affinity, priority and the placement strategy. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::{Group, SEPARATOR, ServiceOption};
use crate::constraint::Key;

/// Rules of one service. Each is evaluated for each node.
const MAX_RULES: usize = 16;

/// The option whose value is a list of [`AffinityRule`]s.
pub const AFFINITY: ServiceOption = ServiceOption {
    label: "skep.affinity",
    flag: "affinity",
    key: "affinity",
    value_name: "RULE",
    values: &[],
    validate: |it| AffinityRule::list(it).map(drop),
    is_list: true,
    group: Group::General,
    heading: "Placement",
    help: "Run with or away from the tasks of a service: with=SERVICE or away=SERVICE, optionally followed by \
           ,by=node.labels.NAME and ,preferred. Repeat it for more rules; an update replaces all of them",
};

pub(super) const PRIORITY: ServiceOption = ServiceOption {
    label: "skep.priority",
    flag: "priority",
    key: "priority",
    value_name: "NUMBER",
    validate: |it| match it.parse::<i32>() {
        Ok(_) => Ok(()),
        Err(_) => Err(format!("expected a 32-bit integer, not {it:?}")),
    },
    is_list: false,
    help: "Pending tasks with a higher number are placed first [default: 0]",
    ..AFFINITY
};

pub(super) const PREEMPT: ServiceOption = ServiceOption {
    label: "skep.preempt",
    flag: "preempt",
    key: "preempt",
    value_name: "POLICY",
    values: &["never", "lower"],
    validate: |_| Ok(()),
    help: "Whether a pending task stops tasks of lower priority to get their reservations [default: never]",
    ..PRIORITY
};

pub(crate) const STRATEGY: ServiceOption = ServiceOption {
    label: "skep.placement-strategy",
    flag: "placement-strategy",
    key: "placement_strategy",
    value_name: "STRATEGY",
    values: &["spread", "binpack"],
    help: "Place each task on the emptiest node, or on the fullest that fits it [default: spread]",
    ..PREEMPT
};

pub(super) const SPARE_IMAGE: ServiceOption = ServiceOption {
    label: "skep.spare-image",
    flag: "spare-image",
    key: "spare_image",
    values: &["keep", "none"],
    help: "Whether a second node keeps an image from a registry, so that a failover needs no pull [default: keep]",
    ..PREEMPT
};

/// Where the tasks of a service run, relative to those of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AffinityRule {
    /// The name of that service.
    pub service: String,
    /// Away from its tasks, rather than with one of them.
    pub away: bool,
    /// Nodes with the same value of this key count as one place. Without it, each node is its own.
    pub by: Option<Key>,
    /// A task is also placed where the rule does not hold.
    pub preferred: bool,
}

impl AffinityRule {
    /// Parses the value of the label.
    ///
    /// # Errors
    /// Names the rule that is wrong.
    pub fn list(text: &str) -> Result<Vec<Self>, String> {
        if text.split(SEPARATOR).count() > MAX_RULES {
            return Err(format!("a service has at most {MAX_RULES} rules"));
        }
        text.split(SEPARATOR).map(|it| it.trim().parse()).collect()
    }
}

impl FromStr for AffinityRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut rule, mut at) = (None::<Self>, 1);
        let wrong = |at: usize, reason: &str| format!("{text:?}, at character {at}: {reason}");
        for part in text.split(',') {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            match (&mut rule, key.trim(), value.trim()) {
                (None, key @ ("with" | "away"), service) if !service.is_empty() => {
                    rule = Some(Self {
                        service: service.to_owned(),
                        away: key == "away",
                        by: None,
                        preferred: false,
                    });
                }
                (None, ..) => break,
                (Some(rule), "by", key) if rule.by.is_none() => {
                    let key = key.parse::<Key>().map_err(|it| wrong(at, &it))?;
                    rule.by = (key != Key::Id).then_some(key);
                }
                (Some(rule), "preferred", "") => rule.preferred = true,
                _ => return Err(wrong(at, "expected by=KEY, once, or preferred")),
            }
            at += part.chars().count() + 1;
        }
        rule.ok_or_else(|| wrong(1, "expected with=SERVICE or away=SERVICE"))
    }
}

impl fmt::Display for AffinityRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}={}",
            if self.away { "away" } else { "with" },
            self.service
        )?;
        if let Some(key) = &self.by {
            write!(f, ",by={key}")?;
        }
        f.write_str(if self.preferred { ",preferred" } else { "" })
    }
}

/// The placement options of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PlacementOptions {
    /// Its own rules.
    pub affinity: Vec<AffinityRule>,
    /// Higher ones are placed first.
    pub priority: i32,
    /// Its pending tasks may displace those of a lower priority.
    pub preempts: bool,
    /// Its tasks fill nodes instead of spreading over them.
    pub binpack: bool,
}

impl PlacementOptions {
    pub(super) fn parse(labels: &BTreeMap<String, String>) -> Self {
        let rules = AFFINITY
            .value(labels)
            .and_then(|it| AffinityRule::list(it).ok());
        Self {
            affinity: rules.unwrap_or_default(),
            priority: PRIORITY
                .value(labels)
                .and_then(|it| it.parse().ok())
                .unwrap_or_default(),
            preempts: PREEMPT.value(labels) == Some("lower"),
            binpack: STRATEGY.value(labels) == Some("binpack"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_parsed_or_refused_with_a_position() {
        let rules =
            AffinityRule::list("with = db ; away=web, preferred,by=node.labels.zone").unwrap();
        let texts: Vec<String> = rules.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["with=db", "away=web,by=node.labels.zone,preferred"]);
        for (text, expected) in [
            ("", "character 1: expected with="),
            ("with=", "character 1: expected with="),
            ("with=db,by=zone", "character 9: unknown key"),
            ("with=db,away=web", "character 9: expected by="),
            ("with=db,preferred=false", "character 9"),
            (&"with=db;".repeat(17), "at most 16"),
        ] {
            let error = AffinityRule::list(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
