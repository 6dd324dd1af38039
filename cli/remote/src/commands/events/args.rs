//! `skep events`.

use clap::Args;
use skep_proto::time::WallTime;

use crate::args::{Format, read};

/// Arguments of `skep events`.
#[derive(Args, Debug, Clone)]
#[command(after_help = "Example:\n  skep events --since 10m --filter type=service")]
pub(crate) struct EventsArgs {
    /// Show events since a timestamp, a relative time (10m), or after a revision (rev:N) [default: now].
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub since: Option<EventBound>,
    /// Stop at this timestamp, relative time or revision [default: never].
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub until: Option<EventBound>,
    /// Filter by type, event, service, node, task, network, volume, secret, config, image, label, scope or by, as in
    /// type=service. Values of one key are alternatives; all keys must match.
    #[arg(long, short, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// `json` for one object per line, or a template such as `{{.Type}} {{.Action}} {{.Actor.ID}}`.
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<Format>,
}

/// A position in the event history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventBound {
    /// A wall-clock time.
    Wall(WallTime),
    /// Just after an event: its revision and, optionally, its position within the revision.
    Revision(u64, Option<u32>),
}

/// Parses a time as [`read::moment`] does, or a revision.
///
/// # Errors
/// Fails with a list of the accepted forms.
pub(crate) fn moment(text: &str) -> Result<EventBound, String> {
    let wrong = || {
        format!(
            "invalid time \"{text}\": expected a timestamp such as 2026-01-31T12:00:00Z, a Unix timestamp, a \
             relative time such as 10m, or rev:N"
        )
    };
    if let Some(revision) = text.strip_prefix("rev:") {
        let (revision, position) = match revision.split_once('.') {
            Some((revision, position)) => (revision, Some(position.parse().map_err(|_| wrong())?)),
            None => (revision, None),
        };
        return Ok(EventBound::Revision(
            revision.parse().map_err(|_| wrong())?,
            position,
        ));
    }
    let nanos = read::moment(text).map_err(|_| wrong())?;
    let millis = nanos / 1_000_000;
    Ok(EventBound::Wall(WallTime::from_unix_millis(millis)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wall(millis: u64) -> Result<EventBound, String> {
        Ok(EventBound::Wall(WallTime::from_unix_millis(millis)))
    }

    #[test]
    fn timestamps_parse_in_every_form() {
        assert_eq!(moment("rev:17"), Ok(EventBound::Revision(17, None)));
        assert_eq!(moment("rev:17.3"), Ok(EventBound::Revision(17, Some(3))));
        assert_eq!(moment("1970-01-01T00:00:02Z"), wall(2000));
        assert_eq!(moment("1970-01-01T01:00:02+01:00"), wall(2000));
        assert_eq!(moment("2"), wall(2000));
        assert_eq!(moment("2.5"), wall(2500));
        assert!(matches!(moment("10m"), Ok(EventBound::Wall(_))));
        assert!(matches!(
            moment("2026-01-31T12:00:00"),
            Ok(EventBound::Wall(_))
        ));
    }

    #[test]
    fn invalid_timestamps_are_refused() {
        for text in ["", "yesterday", "rev:", "rev:x", "rev:1.", "-5", "12:00"] {
            let error = moment(text).expect_err(text);
            assert!(error.contains("rev:N"), "{error}");
        }
    }
}
