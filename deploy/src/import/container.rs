//! Imports a service's container spec. Pure.

use skep_docker::model::{ContainerSpec, FileReference, Healthcheck, Privileges, given, to_json};
use skep_proto::file::FileKind;
use skep_proto::spec::Seccomp;

use super::draft::{Draft, duration};
use super::mounts;
use super::shared::Shared;

/// Adds the container settings to the service. Returns `false` if it has no usable image.
pub fn container(draft: &mut Draft<'_>, spec: ContainerSpec, shared: &mut Shared<'_>) -> bool {
    if !draft.put(&["image"], draft.text(spec.image)) {
        return false;
    }
    for (key, words) in [("entrypoint", spec.command), ("command", spec.args)] {
        if !words.is_empty() {
            draft.put(&[key], draft.texts(words));
        }
    }
    draft.put_text(&["hostname"], spec.hostname);
    draft.put_text(&["user"], spec.user);
    draft.put_text(&["working_dir"], spec.dir);
    draft.put_text(&["stop_signal"], spec.stop_signal);
    draft.put_plain(&["init"], spec.init.and_then(given));
    draft.put_plain(&["tty"], given(spec.tty));
    draft.put_plain(&["read_only"], given(spec.read_only));
    draft.push_texts(&["group_add"], spec.groups);
    draft.push_texts(&["cap_add"], spec.cap_add.unwrap_or_default());
    draft.push_texts(&["cap_drop"], spec.cap_drop.unwrap_or_default());
    draft.put_labels(&["labels"], spec.labels);
    draft.put_table(&["sysctls"], spec.sysctls.unwrap_or_default());
    draft.put_text(&["stop_grace_period"], spec.stop_grace_period.map(duration));
    draft.put_plain(&["oom_score_adj"], spec.oom_score_adj.and_then(given));
    environment(draft, spec.env);
    health(draft, spec.healthcheck.unwrap_or_default());
    draft.push_texts(&["dns"], spec.dns.nameservers);
    draft.push_texts(&["dns_search"], spec.dns.search);
    draft.push_texts(&["dns_opt"], spec.dns.options);
    // Lines of `/etc/hosts`: an address followed by its names.
    for line in spec.hosts {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        for name in words {
            draft.push(&["extra_hosts", name], draft.text(address));
        }
    }
    for limit in spec.ulimits.into_iter().flatten() {
        let (soft, hard) = (draft.plain(limit.soft), draft.plain(limit.hard));
        let entry = draft.map([("soft", soft), ("hard", hard)]);
        draft.put(&["ulimits", &limit.name], entry);
    }
    privileges(draft, spec.privileges);
    for item in spec.mounts {
        mounts::mount(draft, item, shared);
    }
    files(draft, FileKind::Secret, &spec.secrets, shared);
    files(draft, FileKind::Config, &spec.configs, shared);
    if !matches!(spec.isolation.as_deref(), None | Some("" | "default")) {
        draft.lose("", "isolation applies only to Windows containers");
    }
    draft.lose_rest("ContainerSpec.", to_json(&spec.extensions));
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

fn health(draft: &mut Draft<'_>, check: Healthcheck) {
    if !check.test.is_empty() {
        draft.put(&["healthcheck", "test"], draft.texts(check.test));
    }
    for (key, nanos) in [
        ("interval", check.interval),
        ("timeout", check.timeout),
        ("start_period", check.start_period),
        ("start_interval", check.start_interval.unwrap_or_default()),
    ] {
        draft.put_text(&["healthcheck", key], given(nanos).map(duration));
    }
    draft.put_plain(&["healthcheck", "retries"], given(check.retries));
}

fn privileges(draft: &mut Draft<'_>, it: Privileges) {
    let mut options = Vec::new();
    if it.no_new_privileges == Some(true) {
        options.push("no-new-privileges:true".to_owned());
    }
    for (name, profile) in [("seccomp", it.seccomp), ("apparmor", it.apparmor)] {
        let profile = profile.unwrap_or_default();
        match profile.mode.as_str() {
            // The label needs no file beside the stack file.
            _ if name == "seccomp"
                && let Ok(Some(json)) = profile.custom() =>
            {
                draft.put_text(&["labels", Seccomp::PROFILE_LABEL], json);
            }
            "" | "default" => {}
            "unconfined" | "disabled" => options.push(format!("{name}:unconfined")),
            mode => {
                let reason = format!("custom {name} profile ({mode}); the default applies instead");
                draft.lose("security_opt", &reason);
            }
        }
    }
    draft.push_texts(&["security_opt"], options);
    draft.lose_rest("Privileges.SELinuxContext.", to_json(&it.selinux));
}

fn files(draft: &mut Draft<'_>, kind: FileKind, uses: &[FileReference], shared: &mut Shared<'_>) {
    let section = &format!("{kind}s");
    for used in uses {
        // The name identifies it just as well as the id.
        let [_, name] = used.id_and_name(kind);
        let Some(file) = used.file.clone() else {
            let reason = format!("{name} is not mounted as a file in the container");
            draft.lose(section, &reason);
            continue;
        };
        let mut entries = vec![("source", draft.text(shared.file(kind, name)))];
        for (key, text) in [("target", file.name), ("uid", file.uid), ("gid", file.gid)] {
            entries.extend(given(text).map(|text| (key, draft.text(text))));
        }
        let mode = file.mode.map(|mode| format!("{mode:04o}"));
        entries.extend(mode.map(|mode| ("mode", draft.plain(mode))));
        draft.push(&[section], draft.map(entries));
    }
}
