//! Finds the labels that do not do what their author probably expects. Pure.

use std::collections::BTreeMap;

use skep_proto::spec::{PLATFORM_LABEL, ServiceSpec, profiles};
use skep_proto::suggest::similar_names;
use skep_proto::{option, secret_env};

const PREFIX: &str = "skep.";

type Labels = BTreeMap<String, String>;

/// Describes a label in skep's namespace that would have no effect, unless `old` has it too.
pub(super) fn without_effect(spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Option<String> {
    // The job of a run has skep's own labels, and those of its service.
    if crate::state::owners::run_of(spec).is_some() {
        return None;
    }
    let of_service = Vec::from_iter(option::ALL.iter().map(|option| option.label));
    let of_container = profiles::LABELS.to_vec();

    for name in added(&spec.labels, old.map(|old| &*old.labels)) {
        if ![PLATFORM_LABEL, option::IMAGE_PORT_LABEL].contains(&name)
            && !of_service.contains(&name)
        {
            let is_misplaced = of_container.contains(&name) || name.starts_with(secret_env::LABEL);
            return Some(if is_misplaced {
                format!("the service label {name} has no effect; set it as a container label")
            } else {
                unknown("service", name, &of_service)
            });
        }
    }

    let old_labels = old.map(|old| &old.task.container.labels);
    for name in added(&spec.task.container.labels, old_labels) {
        if of_service.contains(&name) {
            return Some(format!(
                "the container label {name} has no effect; set it as a service label (deploy.labels in a stack)"
            ));
        }
        if !of_container.contains(&name) && !name.starts_with(secret_env::LABEL) {
            let variable = name.rsplit('.').next().unwrap_or_default();
            let variable = format!("{}{variable}", secret_env::LABEL);
            let known = [&of_container[..], &of_service[..], &[variable.as_str()][..]].concat();
            return Some(unknown("container", name, &known));
        }
    }
    None
}

/// Returns the warnings about the labels that `spec` has and `old` does not.
pub(super) fn warnings(spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Vec<String> {
    let new_schedule = schedule(spec).filter(|new| old.and_then(schedule) != Some(*new));
    Vec::from_iter(new_schedule.and_then(differs_from_crontab))
}

/// Returns the names of the new labels in skep's namespace.
fn added<'a>(labels: &'a Labels, old: Option<&Labels>) -> Vec<&'a str> {
    let names = labels.keys().map(String::as_str);
    names
        .filter(|name| name.to_ascii_lowercase().starts_with(PREFIX))
        .filter(|name| old.is_none_or(|old| !old.contains_key(*name)))
        .collect()
}

fn unknown(kind: &str, name: &str, known: &[&str]) -> String {
    let nearest = similar_names(&name.to_ascii_lowercase(), known.iter().copied());
    let advice = nearest
        .first()
        .map(|nearest| format!("; did you mean {nearest}?"));
    format!(
        "the {kind} label {name} is unknown and has no effect{}",
        advice.unwrap_or_default()
    )
}

fn schedule(spec: &ServiceSpec) -> Option<&str> {
    Some(&spec.scheduled_job()?.expression)
}

/// In crontab, a day has to match both day fields as soon as one starts with `*`. Here, only a plain `*` has that effect.
fn differs_from_crontab(expression: &str) -> Option<String> {
    let fields = Vec::from_iter(expression.split_whitespace());
    let [.., day, _, weekday] = fields[..] else {
        return None;
    };
    let days = [day, weekday];
    let differs = days.iter().all(|field| !["*", "?"].contains(field))
        && days.iter().any(|field| field.starts_with('*'))
        && !weekday.starts_with('+');
    differs.then(|| {
        format!(
            "the schedule {expression:?} runs on each day that matches either {day} (day of month) or {weekday} (day \
             of week), but in crontab only on those that match both; for that, write the day of week as +{weekday}"
        )
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::option::Schedule;
    use skep_proto::spec::{ContainerSpec, Mode, TaskSpec};
    use skep_proto::time::WallTime;

    use super::*;

    fn job() -> ServiceSpec {
        ServiceSpec {
            mode: Mode::GlobalJob,
            ..ServiceSpec::new("purge", TaskSpec::new(ContainerSpec::new("image")))
        }
    }

    #[test]
    fn a_new_label_without_effect_is_refused() {
        for (of_container, name, expected) in [
            (false, "skep.shedule", "did you mean skep.schedule?"),
            (false, "SKEP.Priority", "did you mean skep.priority?"),
            (false, "skep.owner-of-this", "is unknown"),
            (false, "skep.apparmor", "as a container label"),
            (false, "skep.priority", ""),
            (false, PLATFORM_LABEL, ""),
            (false, option::IMAGE_PORT_LABEL, ""),
            (false, "skeptic", ""),
            (true, "skep.schedule", "as a service label"),
            (true, "skep.secret_env.KEY", "mean skep.secret-env.KEY?"),
            (true, "skep.secret-env.KEY", ""),
            (true, "skep.seccomp", ""),
        ] {
            let mut spec = job();
            let labels = if of_container {
                &mut spec.task.container.labels
            } else {
                &mut spec.labels
            };
            labels.insert(name.to_owned(), "1".to_owned());

            let found = without_effect(&spec, None).unwrap_or_default();
            assert!(found.contains(expected), "{name}: {found}");
            assert_eq!(found.is_empty(), expected.is_empty(), "{name}: {found}");
            assert_eq!(without_effect(&spec, Some(&spec)), None);
        }
    }

    #[test]
    fn a_schedule_that_crontab_reads_differently_is_warned_of() {
        for (expression, warns) in [
            ("0 0 1-7 * */7", true),
            ("0 0 0 */2 * mon", true),
            ("0 0 1-7 * +*/7", false),
            ("0 0 */2 * *", false),
            ("0 3 1 * 1", false),
            ("@daily", false),
        ] {
            let mut spec = job();
            let label = option::SCHEDULE.label.to_owned();
            spec.labels.insert(label, expression.to_owned());
            assert_eq!(!warnings(&spec, None).is_empty(), warns, "{expression}");
        }
    }

    #[test]
    fn the_advised_schedule_means_what_crontab_does() {
        // The first Sunday of 1970 was January 4.
        let schedule = Schedule::new("0 0 1-7 * +*/7", None).unwrap();
        let next = schedule.next_after(WallTime::default());
        assert_eq!(next, Some(WallTime::from_unix_millis(3 * 86_400_000)));
    }
}
