//! The result of a check.

use serde::Serialize;

/// The result of one check.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check.
    pub check: String,
    /// The outcome.
    pub state: State,
    /// What was found, and what does not work without it.
    pub found: String,
    /// A command or step that fixes the problem.
    #[serde(rename = "mend")]
    pub fix: Option<String>,
}

/// The outcome of a check.
#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The requirement is met.
    Ok,
    /// skep runs, with fewer features or a fallback.
    Degraded,
    /// A node does not work without it.
    Missing,
}

impl State {
    /// Returns its name in the table.
    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Missing => "missing",
        }
    }
}

impl Finding {
    pub(super) fn ok(check: impl Into<String>, found: impl Into<String>) -> Self {
        Self {
            check: check.into(),
            state: State::Ok,
            found: found.into(),
            fix: None,
        }
    }

    pub(super) fn degraded(
        check: impl Into<String>,
        found: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self {
            check: check.into(),
            state: State::Degraded,
            found: found.into(),
            fix: Some(fix.into()),
        }
    }

    pub(super) fn missing(
        check: impl Into<String>,
        found: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self {
            check: check.into(),
            state: State::Missing,
            found: found.into(),
            fix: Some(fix.into()),
        }
    }
}
