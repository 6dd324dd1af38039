//! The bounded buffer of resource use: an hour by the minute, and a day in steps of five minutes.

use std::collections::BTreeMap;

use skep_proto::wire::{SilentNode, UsageBuffer, UsageHistory, UsagePoint, UsageQuery};

/// The name of the machine's own series.
pub(super) const MACHINE: &str = "";
/// A full series has about 9 KiB.
const MAX_SERIES: usize = 500;

#[derive(Clone, Copy)]
struct Scale {
    step_s: u32,
    span_s: u32,
}

const HOUR: Scale = Scale {
    step_s: 60,
    span_s: 60 * 60,
};
const DAY: Scale = Scale {
    step_s: 300,
    span_s: 24 * 60 * 60,
};

fn values(point: &mut UsagePoint) -> [&mut f32; 4] {
    [
        &mut point.cpus,
        &mut point.memory,
        &mut point.requests,
        &mut point.errors,
    ]
}

impl Scale {
    /// Drops the points that are too old, or from before the clock was set back, and averages `sample` into its step.
    fn add(self, points: &mut Vec<UsagePoint>, at_s: u32, sample: Option<UsagePoint>) {
        points.retain(|point| point.start_s <= at_s && at_s - point.start_s < self.span_s);
        let Some(mut sample) = sample else { return };
        sample.start_s = at_s - at_s % self.step_s;

        match points
            .last_mut()
            .filter(|last| last.start_s == sample.start_s)
        {
            None => {
                points.reserve_exact(1);
                points.push(sample);
            }
            Some(last) => {
                last.sampled_s += sample.sampled_s;
                let weight = sample.sampled_s / last.sampled_s;
                for (mean, value) in values(last).into_iter().zip(values(&mut sample)) {
                    *mean += (*value - *mean) * weight;
                }
            }
        }
    }
}

pub(super) fn add(buffer: &mut UsageBuffer, at_s: u32, samples: BTreeMap<String, UsagePoint>) {
    for name in samples.keys() {
        buffer.series.entry(name.clone()).or_default();
    }
    buffer.series.retain(|name, series| {
        let sample = samples.get(name).copied();
        HOUR.add(&mut series.hour, at_s, sample);
        DAY.add(&mut series.day, at_s, sample);
        !series.day.is_empty()
    });

    // The services that have been gone the longest make room, and then the newest.
    if buffer.series.len() > MAX_SERIES {
        let mut all = Vec::from_iter(std::mem::take(&mut buffer.series));
        all.sort_by_key(|(_, series)| {
            std::cmp::Reverse((
                series.day.last().map(|point| point.start_s),
                series.day.len(),
            ))
        });
        for (_, dropped) in all.split_off(MAX_SERIES) {
            let last_s = dropped.day.last().map(|point| point.start_s);
            buffer.dropped_s = buffer.dropped_s.max(last_s);
        }
        buffer.series = all.into_iter().collect();
    }
    buffer
        .dropped_s
        .take_if(|dropped_s| at_s.abs_diff(*dropped_s) >= DAY.span_s);
}

pub(super) fn read(buffer: &UsageBuffer, query: &UsageQuery) -> UsageHistory {
    let points_of = |name: &str| {
        let series = buffer.series.get(name);
        series.map_or(&[][..], |series| {
            if query.last_hour {
                &series.hour
            } else {
                &series.day
            }
        })
    };
    let mut points = points_of(&query.service).to_vec();

    // A task that has moved within a step counts on each node for its share of the time.
    for point in &mut points {
        let whole = points_of(MACHINE)
            .iter()
            .find(|whole| whole.start_s == point.start_s);
        let share = whole.map_or(1.0, |whole| point.sampled_s / whole.sampled_s);
        for value in values(point) {
            *value *= share;
        }
    }
    let scale = if query.last_hour { HOUR } else { DAY };
    // A series that has a point from before the last drop was not dropped.
    let first = buffer
        .series
        .get(&query.service)
        .and_then(|series| series.day.first());
    let is_incomplete = query.service != MACHINE
        && buffer
            .dropped_s
            .is_some_and(|dropped_s| first.is_none_or(|point| point.start_s >= dropped_s));
    let reason =
        format!("it has run more than the {MAX_SERIES} services in a day that it keeps charts for");
    let silent = Vec::from_iter(is_incomplete.then(|| SilentNode {
        reason,
        ..Default::default()
    }));
    UsageHistory {
        silent,
        step_s: scale.step_s,
        points,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(names: &[&str], cpus: f32) -> BTreeMap<String, UsagePoint> {
        let point = UsagePoint {
            cpus,
            sampled_s: 20.0,
            ..Default::default()
        };
        names
            .iter()
            .map(|name| ((*name).to_owned(), point))
            .collect()
    }

    #[test]
    fn a_step_has_the_average_of_the_time_that_was_sampled() {
        let mut buffer = UsageBuffer::default();
        add(&mut buffer, 10, samples(&[MACHINE, "web"], 1.0));
        add(&mut buffer, 30, samples(&[MACHINE], 3.0));
        for (service, cpus) in [(MACHINE, 2.0), ("web", 0.5)] {
            let history = read(
                &buffer,
                &UsageQuery {
                    service: service.to_owned(),
                    ..Default::default()
                },
            );
            assert_eq!(
                Vec::from_iter(history.points.iter().map(|point| point.cpus)),
                [cpus]
            );
        }
    }

    #[test]
    fn the_buffer_is_bounded_in_time_and_in_services() {
        let mut buffer = UsageBuffer::default();
        for minute in 0..1500 {
            add(
                &mut buffer,
                minute * 60,
                samples(&[MACHINE, &format!("job{minute}")], 1.0),
            );
        }
        let machine = &buffer.series[MACHINE];
        assert_eq!(
            (machine.hour.len(), machine.day.len(), buffer.series.len()),
            (60, 288, MAX_SERIES)
        );
        for (service, notices) in [(MACHINE, 0), ("job900", 1)] {
            let query = UsageQuery {
                service: service.to_owned(),
                ..Default::default()
            };
            assert_eq!(read(&buffer, &query).silent.len(), notices);
        }
    }
}
