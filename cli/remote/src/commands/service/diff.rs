//! Lists the differences between two specs. Pure.

use skep_proto::conceal;
use skep_proto::spec::ServiceSpec;

use super::networks::NetworkNames;
use super::options::typed;

/// The options whose value is a command line.
const COMMANDS: [&str; 3] = ["args", "entrypoint", "health-cmd"];

/// One option of a service.
#[derive(PartialEq)]
struct Setting {
    name: String,
    value: String,
    /// The value without what may be a password.
    shown: String,
}

impl Setting {
    fn line(&self, sign: char) -> String {
        let line = format!("{sign} {} {}", self.name, self.shown);
        line.trim_end().to_owned()
    }
}

fn settings(spec: &ServiceSpec, names: &NetworkNames) -> Vec<Setting> {
    let concealed = typed(&conceal::settings(spec), names);
    let mut settings = Vec::new();
    for ((name, value), (_, mut shown)) in typed(spec, names).into_iter().zip(concealed) {
        if COMMANDS.contains(&name.as_str()) {
            shown.clear();
        }
        settings.push(Setting { name, value, shown });
    }
    settings
}

/// Returns the lines for the values of one option that were removed and added.
fn lines_of(removed: &[&Setting], added: &[&Setting]) -> Vec<String> {
    if let ([old], [new]) = (removed, added)
        && old.shown != new.shown
        && old.name != "env"
    {
        return vec![format!("{}: {} -> {}", old.name, old.shown, new.shown)];
    }

    let is_in = |setting: &Setting, others: &[&Setting]| {
        others.iter().any(|other| other.shown == setting.shown)
    };
    let gone = removed.iter().filter(|old| !is_in(old, added));
    let present = added
        .iter()
        .map(|new| new.line(if is_in(new, removed) { '~' } else { '+' }));
    gone.map(|old| old.line('-')).chain(present).collect()
}

/// Returns a line for each changed option: `image: old -> new`, or `+ env A`, `- env A` and `~ env A` for what is added,
/// removed and changed. No line has a value that may be a password.
pub(crate) fn differences(
    old: &ServiceSpec,
    new: &ServiceSpec,
    names: &NetworkNames,
) -> Vec<String> {
    let [before, after] = [old, new].map(|spec| settings(spec, names));
    let removed = Vec::from_iter(before.iter().filter(|setting| !after.contains(setting)));
    let added = Vec::from_iter(after.iter().filter(|setting| !before.contains(setting)));

    let mut done: Vec<&str> = Vec::new();
    let mut lines = Vec::new();
    for Setting { name, .. } in removed.iter().chain(&added) {
        if done.contains(&name.as_str()) {
            continue;
        }
        done.push(name);
        let [removed, added] = [&removed, &added]
            .map(|all| Vec::from_iter(all.iter().copied().filter(|other| other.name == *name)));
        lines.extend(lines_of(&removed, &added));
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
    use skep_proto::spec::{ContainerSpec, LogDriver, Mode, NetworkUse, TaskSpec};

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
                "- env B",
                "+ env C",
                "+ env D",
                "replicas: 1 -> 3",
                "+ read-only",
                "+ lost-after 1m30s",
            ]
        );
    }

    #[test]
    fn a_value_that_may_be_a_password_is_named_and_not_shown() {
        let with = |password: &str| {
            let pair = |name: &str| (name.to_owned(), password.to_owned());
            let mut container = ContainerSpec::new("db");
            container.args = vec![format!("-p{password}")];
            container.entrypoint = vec![password.to_owned()];
            container.env = vec![format!("URL=pg://shop:{password}@db")];
            let mut spec = ServiceSpec::new("db", TaskSpec::new(container));
            spec.labels.extend([pair("skep.backup-dump")]);
            spec.task.log = Some(LogDriver {
                name: "gelf".to_owned(),
                options: [pair("tag")].into(),
            });
            spec
        };
        let names = NetworkNames::default();
        assert_eq!(
            differences(&with("sesame-1"), &with("sesame-2"), &names),
            [
                "~ args",
                "~ entrypoint",
                "~ env URL",
                "~ label skep.backup-dump=(hidden)",
                "~ log-opt tag=(hidden)",
            ]
        );

        let bare = ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new("db")));
        for (old, new) in [(&bare, &with("sesame")), (&with("sesame"), &bare)] {
            let lines = differences(old, new, &names);
            assert!(lines.len() == 6 && !lines.concat().contains("sesame"));
        }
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
