//! A cron expression in a time zone. Pure.

use std::cmp::Ordering;

use croner::parser::{CronParser, FixedTimeRule, Year};
use croner::{
    CivilDate, CivilDateTime, CivilTime, Cron, CronDateTime, CronError, Resolution, Weekday,
};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp, ZonedDateTime, civil};

use crate::time::WallTime;

const FIELDS: [&str; 6] = [
    "second",
    "minute",
    "hour",
    "day of month",
    "month",
    "day of week",
];
/// Bytes of an expression. Listing every value of every field takes about half of it.
const MAX_LENGTH: usize = 1024;

/// The times at which a job runs.
#[derive(Clone, Debug)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    /// Parses an expression of five fields, of six with the seconds first, or a name such as `@daily`.
    ///
    /// # Errors
    /// Names the field that is wrong.
    pub fn new(expression: &str, zone: Option<&str>) -> Result<Self, String> {
        if expression.len() > MAX_LENGTH {
            return Err(format!("the expression is longer than {MAX_LENGTH} bytes"));
        }
        if expression.contains("TZ=") {
            return Err(
                "set the time zone with --schedule-timezone (schedule_timezone in a stack)"
                    .to_owned(),
            );
        }
        let cron = parse(expression);
        let schedule = Self {
            cron: cron
                .map_err(|error| format!("{expression:?}: {}", locate(expression, &error)))?,
            zone: zone.map_or(Ok(TimeZone::UTC), time_zone)?,
        };
        check_steps(expression)?;
        if schedule.next_after(WallTime::default()).is_none() {
            return Err(format!("{expression:?} matches no date"));
        }
        Ok(schedule)
    }

    /// The first scheduled time after `time`.
    pub fn next_after(&self, time: WallTime) -> Option<WallTime> {
        self.cron
            .find_next_occurrence(&self.local(time)?, false)
            .ok()?
            .wall()
    }

    /// The last scheduled time that is not after `time`.
    pub fn latest_at(&self, time: WallTime) -> Option<WallTime> {
        self.cron
            .find_previous_occurrence(&self.local(time)?, true)
            .ok()?
            .wall()
    }

    fn local(&self, time: WallTime) -> Option<LocalTime> {
        let time = Timestamp::from_second((time.unix_millis() / 1000).cast_signed()).ok()?;
        Some(LocalTime(time.to_zoned_datetime(self.zone.clone())))
    }
}

/// Looks a zone up in the database of the binary, so that all managers agree whatever their machines have.
pub(super) fn time_zone(name: &str) -> Result<TimeZone, String> {
    let zone = TimeZoneDatabase::bundled().get(name).ok();
    zone.filter(|it| !it.is_unknown()).ok_or_else(|| {
        format!("unknown time zone {name:?}; expected a name such as Europe/Berlin or UTC")
    })
}

fn parse(expression: &str) -> Result<Cron, CronError> {
    let parser = CronParser::builder()
        .year(Year::Disallowed)
        .sloppy_ranges(true);
    parser
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build()
        .parse(expression)
}

/// Refuses a step such as `*/90` for minutes, which would mean every hour.
fn check_steps(expression: &str) -> Result<(), String> {
    let fields = Vec::from_iter((1..).zip(expression.split_whitespace()));
    let sizes = FIELDS.into_iter().zip([60, 60, 24, 31, 12, 7]);
    for ((at, field), (name, size)) in fields.into_iter().rev().zip(sizes.rev()) {
        let mut steps = field
            .split(',')
            .filter_map(|it| it.split_once('/')?.1.parse::<u32>().ok());
        if steps.any(|step| step > size) {
            return Err(format!(
                "{expression:?}: field {at} ({name}) is {field:?}: a step can be at most {size}"
            ));
        }
    }
    Ok(())
}

/// Finds the field that has an error, by parsing each alone.
fn locate(expression: &str, error: &CronError) -> String {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let names = match fields.len() {
        5 => &FIELDS[1..],
        6 => &FIELDS[..],
        _ => {
            return format!(
                "expected five fields ({}), or one of @hourly, @daily, @weekly, @monthly and @yearly",
                FIELDS[1..].join(", ")
            );
        }
    };
    let found = fields
        .iter()
        .zip(names)
        .enumerate()
        .find_map(|(at, (field, name))| {
            let mut alone = vec!["*"; fields.len()];
            alone[at] = field;
            let error = parse(&alone.join(" ")).err()?;
            Some(format!("field {} ({name}) is {field:?}: {error}", at + 1))
        });
    found.unwrap_or_else(|| error.to_string())
}

/// croner's own adapter is for another major version of jiff.
#[derive(Clone)]
struct LocalTime(ZonedDateTime);

impl LocalTime {
    fn wall(&self) -> Option<WallTime> {
        let millis = self.0.timestamp().as_millisecond();
        u64::try_from(millis).ok().map(WallTime::from_unix_millis)
    }
}

impl CronDateTime for LocalTime {
    fn to_civil(&self) -> CivilDateTime {
        let it = &self.0;
        let [month, day, hour, minute, second] =
            [it.month(), it.day(), it.hour(), it.minute(), it.second()]
                .map(|it| u32::from(it.unsigned_abs()));
        CivilDateTime::new(
            CivilDate::from_parts_unchecked(it.year().into(), month, day),
            CivilTime::from_parts_unchecked(hour, minute, second),
        )
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(
            self.0
                .weekday()
                .to_sunday_zero_offset()
                .unsigned_abs()
                .into(),
        )
    }

    fn resolve_civil(&self, it: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let [month, day, hour, minute, second] =
            [it.month(), it.day(), it.hour(), it.minute(), it.second()]
                .map(|it| i8::try_from(it).unwrap_or(i8::MAX));
        let year = i16::try_from(it.year()).unwrap_or(i16::MAX);
        let resolved =
            civil::DateTime::new(year, month, day, hour, minute, second, 0).and_then(|time| {
                let time = self.0.time_zone().to_ambiguous_zoned_datetime(time);
                Ok(match time.offset() {
                    AmbiguousOffset::Gap { .. } => Resolution::Gap,
                    AmbiguousOffset::Unambiguous { .. } => {
                        Resolution::Single(Self(time.earlier()?))
                    }
                    AmbiguousOffset::Fold { .. } => {
                        Resolution::Ambiguous(Self(time.clone().earlier()?), Self(time.later()?))
                    }
                })
            });
        resolved.map_err(|_| CronError::InvalidDate)
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0
            .checked_add(SignedDuration::from_secs(seconds))
            .ok()
            .map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> WallTime {
        let time: Timestamp = format!("2027-{text}Z").parse().unwrap();
        WallTime::from_unix_millis(time.as_millisecond().unsigned_abs())
    }

    #[test]
    fn daylight_saving_neither_drops_nor_repeats_a_fixed_time() {
        for (expression, times) in [
            ("30 2 * * *", ["03-27T01:30", "03-28T01:00", "03-29T00:30"]),
            ("30 2 * * *", ["10-30T00:30", "10-31T00:30", "11-01T01:30"]),
            (
                "30 2,14 * * *",
                ["10-30T12:30", "10-31T00:30", "10-31T13:30"],
            ),
            ("30 * * * *", ["10-31T00:30", "10-31T01:30", "10-31T02:30"]),
            ("0 0 * * mon", ["01-03T23:00", "01-10T23:00", "01-17T23:00"]),
        ] {
            let schedule = Schedule::new(expression, Some("Europe/Berlin")).unwrap();
            for pair in times.map(time).windows(2) {
                for now in (pair[0].unix_millis()..pair[1].unix_millis()).step_by(600_001) {
                    let now = WallTime::from_unix_millis(now);
                    let found = (schedule.latest_at(now), schedule.next_after(now));
                    assert_eq!(
                        found,
                        (Some(pair[0]), Some(pair[1])),
                        "{expression} {now:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn errors_name_the_field() {
        for (expression, zone, expected) in [
            ("0 24 * * *", None, "field 2 (hour) is \"24\""),
            ("0 0 0 * foo *", None, "field 5 (month)"),
            ("*/0 * * * *", None, "field 1 (minute)"),
            ("*/90 * * * *", None, "field 1 (minute)"),
            ("CRON_TZ=UTC 0 3 * * *", None, "--schedule-timezone"),
            ("0 3 * *", None, "expected five fields"),
            ("@reboot", None, "expected five fields"),
            ("0 0 30 2 *", None, "matches no date"),
            ("@daily", Some("Europe/Berlim"), "unknown time zone"),
        ] {
            let error = Schedule::new(expression, zone).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
