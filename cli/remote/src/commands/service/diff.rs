//! Lists the differences between two specs. Pure.

use skep_proto::spec::ServiceSpec;

use super::networks::NetworkNames;
use super::options::{CliOption, typed};

/// Returns a line for each changed option: `image: old -> new`, or `+ env A=1` and `- env A=1` for added and removed
/// values.
pub(crate) fn differences(
    old: &ServiceSpec,
    new: &ServiceSpec,
    names: &NetworkNames,
) -> Vec<String> {
    let (before, after) = (typed(old, names), typed(new, names));
    let gone: Vec<&CliOption> = before.iter().filter(|it| !after.contains(it)).collect();
    let come: Vec<&CliOption> = after.iter().filter(|it| !before.contains(it)).collect();
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in gone.iter().chain(&come) {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }
    let mut lines = Vec::new();
    for name in names {
        let of = |typed: &[&CliOption]| -> Vec<String> {
            let own = typed.iter().filter(|(other, _)| other == name);
            own.map(|(_, value)| value.clone()).collect()
        };
        match (&of(&gone)[..], &of(&come)[..]) {
            ([old], [new]) => lines.push(format!("{name}: {old} -> {new}")),
            (gone, come) => {
                let line = |sign: char, value: &String| {
                    let line = format!("{sign} {name} {value}");
                    line.trim_end().to_owned()
                };
                lines.extend(gone.iter().map(|value| line('-', value)));
                lines.extend(come.iter().map(|value| line('+', value)));
            }
        }
    }
    if lines.is_empty() && old != new {
        lines.push("the order of list entries".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_proto::ids::NetworkId;
    use skep_proto::spec::{ContainerSpec, Mode, NetworkUse, TaskSpec};

    use super::*;

    #[test]
    fn only_differences_are_shown_in_flag_syntax() {
        let mut container = ContainerSpec::new("nginx:1.27");
        container.env = vec!["A=1".into(), "B=1".into()];
        let old = ServiceSpec::new("web", TaskSpec::new(container));
        let mut new = old.clone();
        let names = NetworkNames::default();
        assert_eq!(differences(&old, &new, &names), Vec::<String>::new());
        new.mode = Mode::Replicated { replicas: 3 };
        new.lost_after = Some(Duration::from_secs(90));
        let container = &mut new.task.container;
        container.image.name = "nginx:1.28".into();
        container.env = vec!["A=1".into(), "C=1".into(), "D=1".into()];
        container.read_only = true;
        assert_eq!(
            differences(&old, &new, &names),
            [
                "image: nginx:1.27 -> nginx:1.28",
                "- env B=1",
                "+ env C=1",
                "+ env D=1",
                "replicas: 1 -> 3",
                "+ read-only",
                "+ lost-after 1m30s",
            ]
        );
    }

    #[test]
    fn a_changed_order_is_reported() {
        let mut container = ContainerSpec::new("nginx");
        container.env = vec!["A=1".into(), "A=2".into()];
        let old = ServiceSpec::new("web", TaskSpec::new(container));
        let mut new = old.clone();
        new.task.container.env.reverse();
        let found = differences(&old, &new, &NetworkNames::default());
        assert_eq!(found, ["the order of list entries"]);
    }

    #[test]
    fn networks_are_shown_by_name_and_one_that_is_gone_by_its_id() {
        let (front, gone) = (NetworkId::new(1), NetworkId::new(2));
        let on = |network: NetworkId, aliases: &[&str]| {
            let mut task = TaskSpec::new(ContainerSpec::new("nginx"));
            let aliases = aliases.iter().map(ToString::to_string).collect();
            task.networks = vec![NetworkUse { network, aliases }];
            ServiceSpec::new("web", task)
        };
        let names = NetworkNames::from([(front, "front")]);
        let (old, new) = (on(gone, &[]), on(front, &["shop"]));
        let expected = format!("network: {gone} -> name=front,alias=shop");
        assert_eq!(differences(&old, &new, &names), [expected]);
    }
}
