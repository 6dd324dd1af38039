//! Imports a service's container spec. Pure.

use skep_docker::DockerFields;
use skep_proto::file::FileKind;

use super::draft::Draft;
use super::keys::is_own_label;
use super::mounts;
use super::service::{duration, duration_or_zero};
use super::shared::Shared;

/// Adds the container settings to the service. Returns `false` if it has no usable image.
pub fn container(draft: &mut Draft<'_>, mut spec: DockerFields, shared: &mut Shared<'_>) -> bool {
    let image = spec.text("Image").unwrap_or_default();
    if !draft.put(&["image"], draft.text(image)) {
        return false;
    }
    for (key, name) in [("entrypoint", "Command"), ("command", "Args")] {
        let words = spec.texts(name);
        if !words.is_empty() {
            draft.put(&[key], draft.texts(words));
        }
    }
    for (key, name) in [
        ("hostname", "Hostname"),
        ("user", "User"),
        ("working_dir", "Dir"),
        ("stop_signal", "StopSignal"),
    ] {
        draft.put_text(&[key], spec.text(name));
    }
    for (key, name) in [("init", "Init"), ("tty", "TTY"), ("read_only", "ReadOnly")] {
        draft.put_plain(&[key], Some(true).filter(|_| spec.flag(name)));
    }
    for (key, name) in [
        ("group_add", "Groups"),
        ("cap_add", "CapabilityAdd"),
        ("cap_drop", "CapabilityDrop"),
    ] {
        draft.push_texts(&[key], spec.texts(name));
    }
    let mut labels = spec.table("Labels");
    labels.retain(|name, _| is_own_label(name));
    draft.put_table(&["labels"], labels);
    draft.put_table(&["sysctls"], spec.table("Sysctls"));
    draft.put_text(
        &["stop_grace_period"],
        duration_or_zero(&mut spec, "StopGracePeriod"),
    );
    draft.put_plain(
        &["oom_score_adj"],
        spec.number("OomScoreAdj").filter(|score| *score != 0),
    );
    environment(draft, spec.texts("Env"));
    health(draft, &mut spec);
    resolver(draft, &mut spec);
    limits(draft, &mut spec);
    privileges(draft, &mut spec);
    for item in spec.items("Mounts") {
        mounts::mount(draft, item, shared);
    }
    files(draft, FileKind::Secret, spec.items("Secrets"), shared);
    files(draft, FileKind::Config, spec.items("Configs"), shared);
    if spec
        .text("Isolation")
        .is_some_and(|isolation| isolation != "default")
    {
        draft.lose("", "isolation applies only to Windows containers");
    }
    draft.lose_rest("ContainerSpec.", spec);
    true
}

fn environment(draft: &mut Draft<'_>, variables: Vec<String>) {
    for variable in variables {
        match variable.split_once('=') {
            Some((name, value)) => {
                draft.put(&["environment", name], draft.text(value));
            }
            // In a compose file it would take its value from the deploying user's environment.
            None => draft.lose("environment", &format!("{variable} has no value")),
        }
    }
}

fn health(draft: &mut Draft<'_>, spec: &mut DockerFields) {
    let Some(mut check) = spec.object("Healthcheck") else {
        return;
    };
    let test = check.texts("Test");
    if !test.is_empty() {
        draft.put(&["healthcheck", "test"], draft.texts(test));
    }
    for (key, name) in [
        ("interval", "Interval"),
        ("timeout", "Timeout"),
        ("start_period", "StartPeriod"),
        ("start_interval", "StartInterval"),
    ] {
        draft.put_text(&["healthcheck", key], duration(&mut check, name));
    }
    draft.put_plain(&["healthcheck", "retries"], check.positive("Retries"));
    draft.lose_rest("Healthcheck.", check);
}

fn resolver(draft: &mut Draft<'_>, spec: &mut DockerFields) {
    let mut dns = spec.below("DNSConfig");
    for (key, name) in [
        ("dns", "Nameservers"),
        ("dns_search", "Search"),
        ("dns_opt", "Options"),
    ] {
        draft.push_texts(&[key], dns.texts(name));
    }
    draft.lose_rest("DNSConfig.", dns);
    // Lines of `/etc/hosts`: an address followed by its names.
    for line in spec.texts("Hosts") {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        for name in words {
            draft.push(&["extra_hosts", name], draft.text(address));
        }
    }
}

fn limits(draft: &mut Draft<'_>, spec: &mut DockerFields) {
    for mut limit in spec.items("Ulimits") {
        let name = limit.text("Name").unwrap_or_default();
        let mut bound = |which| draft.plain(limit.number(which).unwrap_or_default());
        let entries = [("soft", bound("Soft")), ("hard", bound("Hard"))];
        draft.put(&["ulimits", &name], draft.map(entries));
    }
}

fn privileges(draft: &mut Draft<'_>, spec: &mut DockerFields) {
    let mut privileges = spec.below("Privileges");
    let mut options = Vec::new();
    if privileges.flag("NoNewPrivileges") {
        options.push("no-new-privileges:true".to_owned());
    }
    for (key, name) in [("Seccomp", "seccomp"), ("AppArmor", "apparmor")] {
        let mut policy = privileges.below(key);
        match policy.text("Mode").as_deref() {
            None | Some("default") => {}
            Some("unconfined" | "disabled") => options.push(format!("{name}:unconfined")),
            Some(mode) => {
                let reason = format!("custom {name} profile ({mode}); the default applies instead");
                draft.lose("security_opt", &reason);
                policy.forget(&["Profile"]);
            }
        }
        draft.lose_rest(&format!("Privileges.{key}."), policy);
    }
    draft.push_texts(&["security_opt"], options);
    draft.lose_rest("Privileges.", privileges);
}

fn files(draft: &mut Draft<'_>, kind: FileKind, uses: Vec<DockerFields>, shared: &mut Shared<'_>) {
    let (section, id, name) = match kind {
        FileKind::Secret => ("secrets", "SecretID", "SecretName"),
        FileKind::Config => ("configs", "ConfigID", "ConfigName"),
    };
    for mut used in uses {
        // The name identifies it just as well as the id.
        used.forget(&[id]);
        let name = used.text(name).unwrap_or_default();
        let Some(mut file) = used.object("File") else {
            draft.lose(
                section,
                &format!("{name} is not mounted as a file in the container"),
            );
            continue;
        };
        let key = shared.file(kind, &name);
        let mut entries = vec![("source", draft.text(key))];
        for (key, name) in [("target", "Name"), ("uid", "UID"), ("gid", "GID")] {
            entries.extend(file.text(name).map(|text| (key, draft.text(text))));
        }
        let mode = file.number("Mode").map(|mode| format!("{mode:04o}"));
        entries.extend(mode.map(|mode| ("mode", draft.plain(mode))));
        draft.push(&[section], draft.map(entries));
        draft.lose_rest(&format!("file {name}: "), file);
    }
}
