//! What managers, nodes and clients agree on about backups: the repository's address, its environment, and retention. Pure.

use std::collections::BTreeSet;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::env_file::{self, Statement};
use crate::time::WallTime;

/// The retention of a service that sets none.
pub const DEFAULT_KEEP: &str = "last=5,hourly=24,daily=7,weekly=4,monthly=6";
/// The memory of all restic processes of a node. It holds the index of a repository of about a terabyte.
pub const DEFAULT_MEMORY_BYTES: u64 = 1 << 30;
/// About a gigabit link, and a fraction of what an SSD can do.
pub const DEFAULT_IO_BYTES_PER_SECOND: u64 = 100 << 20;
/// The largest message with a cluster's state. That of 100,000 tasks has about 40 MB.
pub const MAX_STATE_BYTES: usize = 512 << 20;

const MAX_LOCATION_BYTES: usize = 1024;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Whether a source of a backup is the path of a bind mount, and not the name of a volume.
pub fn is_bind(source: &str) -> bool {
    source.starts_with('/')
}

/// Whether a source has the form of an anonymous volume's name: 64 hexadecimal digits, as in Docker.
pub fn is_generated(source: &str) -> bool {
    source.len() == 64 && source.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// How the name of the directory starts into which a restore downloads a bind mount.
pub const NEW_COPY: &str = ".skep-restore-";
/// The same for the directory in which a mount point keeps its former content.
pub const FORMER_COPY: &str = ".skep-outdated-";

/// Whether an entry at the top of a source is one of those. Backups leave them out.
pub fn is_restore_copy(name: &std::ffi::OsStr) -> bool {
    let name = name.to_string_lossy();
    name.starts_with(NEW_COPY) || name.starts_with(FORMER_COPY)
}

/// Returns what a restore calls the copy of a source that it replaces. No prune removes a volume with such a name.
pub fn former_name(source: &str, number: u64) -> String {
    // The rest of the 255 bytes of a volume's name is for the suffix.
    let stem = source.get(..220).filter(|_| !is_bind(source));
    format!(
        "{}.outdated-{number}",
        stem.unwrap_or(source).trim_end_matches('/')
    )
}

/// Checks the address of a repository, which every reader of the settings may see.
///
/// # Errors
/// Says what is wrong, without repeating the address.
pub fn check_location(location: &str) -> Result<(), String> {
    if location.len() > MAX_LOCATION_BYTES || location.contains(char::is_control) {
        return Err("it is too long, or has a control character".to_owned());
    }
    if location.starts_with('/') {
        return Ok(());
    }

    let Some(("s3" | "sftp" | "rest", rest)) = location.split_once(':') else {
        return Err(
            "expected s3:URL, sftp:HOST:PATH, rest:URL or the absolute path of a directory"
                .to_owned(),
        );
    };
    let address = rest.split_once("//").map_or(rest, |(_, address)| address);
    let user = address.split_once('@').map(|(user, _)| user);
    if user.is_some_and(|user| user.contains(':') && !user.contains(":/")) {
        return Err(
            "it must not hold a password; put the credentials into the environment secret"
                .to_owned(),
        );
    }
    Ok(())
}

/// Returns the password in the content of a secret or a file. As in restic, white space around it does not count.
///
/// # Errors
/// Says what is wrong, without quoting it.
pub fn password(content: &[u8]) -> Result<&str, String> {
    let text = std::str::from_utf8(content).ok().map(str::trim);
    text.filter(|text| !text.is_empty() && !text.contains('\0'))
        .ok_or_else(|| "the password must be text, and not empty".to_owned())
}

/// The names and values of variables, in the order of their file.
pub type Variables = Vec<(String, String)>;

/// The variables for restic.
pub struct Environment {
    /// As in a stack's env file, but without interpolation.
    pub variables: Variables,
    /// As [`environment`] reads them, if that differs. A stored secret may depend on it, as with ` #` in a password.
    pub literal: Option<Variables>,
}

/// What is wrong with the variables for restic. It quotes no value.
#[derive(Debug, thiserror::Error)]
pub enum EnvironmentError {
    /// This line is malformed.
    #[error("line {0} is not NAME=VALUE")]
    Malformed(usize),
    /// This line sets this variable, for the repository or its password.
    #[error("line {0} sets {1}, which skep sets itself")]
    Reserved(usize, String),
}

impl Environment {
    /// Parses the content of a secret or a file.
    ///
    /// # Errors
    /// Fails if it is valid in neither reading.
    pub fn parse(text: &str) -> Result<Self, EnvironmentError> {
        let literal = literal_variables(text).ok().map(|variables| {
            let pairs = variables.into_iter();
            Variables::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
        });
        let variables = compose_variables(text).or_else(|error| literal.clone().ok_or(error))?;
        Ok(Self {
            literal: literal.filter(|literal| *literal != variables),
            variables,
        })
    }
}

fn compose_variables(text: &str) -> Result<Variables, EnvironmentError> {
    // Without a line feed, carriage returns end the lines.
    let text = if text.trim_end().contains('\n') {
        text.to_owned()
    } else {
        text.replace('\r', "\n")
    };

    let mut variables = Vec::new();
    for statement in env_file::compose(&text) {
        let Statement { line, name, value } =
            statement.map_err(|error| EnvironmentError::Malformed(error.line))?;
        let value = value.ok_or(EnvironmentError::Malformed(line))?.text;
        check_variable(line, name, &value)?;
        variables.push((name.to_owned(), value));
    }
    Ok(variables)
}

fn literal_variables(text: &str) -> Result<Vec<(&str, &str)>, EnvironmentError> {
    let mut variables = Vec::new();
    for Statement { line, name, value } in env_file::literal(text) {
        let name = name.trim_start_matches("export ");
        let value = value.ok_or(EnvironmentError::Malformed(line))?.trim_end();
        check_variable(line, name, value)?;

        let unquoted = ['"', '\'']
            .into_iter()
            .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        variables.push((name, unquoted.unwrap_or(value)));
    }
    Ok(variables)
}

fn check_variable(line: usize, name: &str, value: &str) -> Result<(), EnvironmentError> {
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if !is_name || value.contains('\0') {
        return Err(EnvironmentError::Malformed(line));
    }
    if name.starts_with("RESTIC_PASSWORD") || name.starts_with("RESTIC_REPOSITORY") {
        return Err(EnvironmentError::Reserved(line, name.to_owned()));
    }
    Ok(())
}

/// Parses lines of `NAME=VALUE`. A value is the rest of its line, without quotes around it. See also [`Environment`].
///
/// # Errors
/// Names the line that is wrong, without quoting it.
pub fn environment(text: &str) -> Result<Vec<(&str, &str)>, String> {
    literal_variables(text).map_err(|error| error.to_string())
}

/// A rule of retention: it keeps the newest backup of each of the last periods that have one. Periods are in UTC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Period {
    /// Each backup is a period of its own.
    Last,
    Hourly,
    Daily,
    Weekly,
    Monthly,
    Yearly,
}

impl Period {
    const NAMES: [(&str, Self); 6] = [
        ("last", Self::Last),
        ("hourly", Self::Hourly),
        ("daily", Self::Daily),
        ("weekly", Self::Weekly),
        ("monthly", Self::Monthly),
        ("yearly", Self::Yearly),
    ];

    /// Returns a number that two times have in common if they are in the same period.
    fn of(self, time: WallTime) -> u64 {
        let millis = time.unix_millis();
        let month = || {
            let time = Timestamp::from_millisecond(millis.cast_signed()).unwrap_or_default();
            let date = time.to_zoned_datetime(TimeZone::UTC).date();
            u64::from(date.year().unsigned_abs()) * 12 + u64::from(date.month().unsigned_abs()) - 1
        };
        match self {
            Self::Last => millis,
            Self::Hourly => millis / HOUR_MS,
            Self::Daily => millis / DAY_MS,
            // 1970 began on a Thursday, and a week begins on Monday.
            Self::Weekly => (millis / DAY_MS + 3) / 7,
            Self::Monthly => month(),
            Self::Yearly => month() / 12,
        }
    }
}

/// Which backups are kept, such as `last=3,daily=7`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Retention(Vec<(Period, usize)>);

impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rule = |item: &str| {
            let (name, count) = item.trim().split_once('=').unwrap_or(("last", item.trim()));
            let (_, period) = Period::NAMES.iter().find(|(known, _)| *known == name)?;
            Some((*period, count.parse().ok()?))
        };
        let rules: Option<Vec<_>> = text.split(',').map(rule).collect();
        rules.map(Self).ok_or_else(|| {
            format!(
                "{text:?}: expected counts such as last=3,daily=7; the names are last, hourly, daily, weekly, monthly and yearly"
            )
        })
    }
}

impl Retention {
    /// Returns the times among `times` whose backups are kept. The newest always is.
    pub fn kept(&self, times: &BTreeSet<WallTime>) -> BTreeSet<WallTime> {
        let mut kept = BTreeSet::from_iter(times.last().copied());
        for (period, count) in &self.0 {
            let mut newest = Vec::from_iter(times.iter().rev().copied());
            newest.dedup_by_key(|time| period.of(*time));
            kept.extend(newest.into_iter().take(*count));
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> WallTime {
        let time: Timestamp = format!("{text}Z").parse().unwrap();
        WallTime::from_unix_millis(time.as_millisecond().unsigned_abs())
    }

    #[test]
    fn retention_keeps_the_newest_of_each_period_and_always_the_newest_of_all() {
        // 2027-01-04 is a Monday.
        let times = [
            "2026-11-30T10:00",
            "2026-12-31T23:00",
            "2027-01-03T23:59",
            "2027-01-04T00:00",
            "2027-01-04T09:10",
            "2027-01-04T09:20",
        ]
        .map(time);
        for (rules, expected) in [
            ("last=0", &[5][..]),
            ("2", &[4, 5]),
            ("hourly=2", &[3, 5]),
            ("daily=3", &[1, 2, 5]),
            ("weekly=3", &[0, 2, 5]),
            ("monthly=2", &[1, 5]),
            ("last=2, yearly=9", &[1, 4, 5]),
        ] {
            let kept = rules.parse::<Retention>().unwrap().kept(&times.into());
            let expected = expected.iter().map(|index| times[*index]).collect();
            assert_eq!(kept, expected, "{rules}");
        }
        for wrong in ["", "days=3", "daily", "daily=-1", "last=1,"] {
            assert!(wrong.parse::<Retention>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_address_with_a_password_is_refused() {
        for (location, is_valid) in [
            ("s3:https://s3.example.com:9000/backups", true),
            ("sftp:anna@host:/srv/a@b", true),
            ("sftp:host:/srv/a@b", true),
            ("sftp://anna@host:22//srv", true),
            ("/mnt/backups", true),
            ("rest:https://anna:sesame@host/", false),
            ("backups", false),
            ("rclone:remote:", false),
        ] {
            assert_eq!(check_location(location).is_ok(), is_valid, "{location}");
        }
    }

    #[test]
    fn errors_in_the_environment_quote_no_value() {
        let parsed = environment("# keys\nexport A=1=2\n\nB=\"x y\"\r\n");
        assert_eq!(parsed, Ok(vec![("A", "1=2"), ("B", "x y")]));
        for wrong in ["sesame", "A B=sesame", "RESTIC_PASSWORD=sesame"] {
            assert!(!environment(wrong).unwrap_err().contains("sesame"));
            let error = Environment::parse(wrong).err().unwrap();
            assert!(!error.to_string().contains("sesame"));
        }
    }

    #[test]
    fn the_environment_is_an_env_file_and_keeps_its_literal_reading() {
        for (text, value, literal) in [
            ("\u{feff}A=x\r\n", "x", None),
            ("export\tA = x", "x", None),
            ("A=p$w$$d#1", "p$w$$d#1", None),
            ("A=\"$x $$ #y\"", "$x $$ #y", None),
            ("A=\"open", "\"open", None),
            ("A='x'y", "'x'y", None),
            ("A=x # since May", "x", Some("x # since May")),
            ("A='x' # since May", "x", Some("'x' # since May")),
            (r#"A="x\n\$""#, "x\n$", Some(r"x\n\$")),
            ("A=x\r# old\r", "x", Some("x\r# old")),
        ] {
            let variables = |value: &str| vec![("A".to_owned(), value.to_owned())];
            let parsed = Environment::parse(text).unwrap();
            assert_eq!(parsed.variables, variables(value), "{text}");
            assert_eq!(parsed.literal, literal.map(variables), "{text}");
        }
    }
}
