//! Validation of container options. Pure.

use std::collections::BTreeSet;

use super::{Invalid, invalid};
use crate::spec::{
    CAPABILITIES, ContainerSpec, Device, HealthCheck, HealthTest, Hook, Privileges, Ulimit,
    capability,
};

/// All per-process resource limits that can be set (getrlimit(2)), by their Docker names.
pub const ULIMITS: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// The sysctls of a container's IPC namespace. Those under `fs.mqueue.` and `net.` are allowed too.
const IPC_SYSCTLS: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "kernel.shm_rmid_forced",
];

/// The kernel's maximum length of a host name.
const MAX_HOSTNAME: usize = 64;

/// Returns whether a sysctl belongs to a namespace that is private to every container.
pub fn is_namespaced_sysctl(name: &str) -> bool {
    let below = |prefix: &str| {
        name.strip_prefix(prefix)
            .is_some_and(|rest| !rest.is_empty())
    };
    let own = IPC_SYSCTLS.contains(&name) || below("fs.mqueue.") || below("net.");
    own && !name.contains('/') && !name.contains("..") && !name.contains('\0')
}

pub(super) fn check(container: &ContainerSpec) -> Result<(), Invalid> {
    identity(container)?;
    resolver(container)?;
    privileges(&container.privileges)?;
    for name in container.sysctls.keys() {
        if !is_namespaced_sysctl(name) {
            let reason = format!(
                "\"{name}\" affects the whole node, not just a container; allowed are net.*, fs.mqueue.* and {}",
                IPC_SYSCTLS.join(", ")
            );
            return Err(invalid("--sysctl", reason));
        }
    }
    ulimits(&container.ulimits)?;
    if !(-1000..=1000).contains(&container.oom_score_adj) {
        let reason = format!(
            "{} is not a number from -1000 to 1000",
            container.oom_score_adj
        );
        return Err(invalid("--oom-score-adj", reason));
    }
    if container.shm_size == Some(0) {
        return Err(invalid(
            "--shm-size",
            "must be greater than 0; omit it for the default of 64m",
        ));
    }
    container
        .hooks()
        .try_for_each(|(key, each)| hook(key, each))?;
    container.health.as_ref().map_or(Ok(()), health)
}

fn hook(key: &'static str, hook: &Hook) -> Result<(), Invalid> {
    if hook.command.is_empty() {
        return Err(invalid(key, "a hook needs a command"));
    }
    let mut texts = hook.command.iter().chain(&hook.env).chain(&hook.user);
    if texts.any(|text| text.contains('\0')) {
        return Err(invalid(key, "a value contains a zero byte"));
    }
    hook.workdir
        .as_ref()
        .map_or(Ok(()), |path| absolute(key, path))
}

fn identity(container: &ContainerSpec) -> Result<(), Invalid> {
    if container.entrypoint.iter().any(|word| word.contains('\0')) {
        return Err(invalid("--entrypoint", "an argument contains a zero byte"));
    }
    let odd = |text: &String| text.is_empty() || text.contains(['\0', '\n', ' ']);
    if let Some(user) = container.user.as_ref().filter(|user| odd(user)) {
        let reason = format!("\"{user}\" is not USER, UID, USER:GROUP or UID:GID");
        return Err(invalid("--user", reason));
    }
    if let Some(group) = container
        .groups
        .iter()
        .find(|group| odd(group) || group.contains(':'))
    {
        let reason = format!("\"{group}\" is not a group name or GID");
        return Err(invalid("--group", reason));
    }
    if let Some(workdir) = &container.workdir {
        absolute("--workdir", workdir)?;
    }
    if let Some(hostname) = &container.hostname {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
        if hostname.is_empty() || hostname.len() > MAX_HOSTNAME || !hostname.chars().all(fits) {
            let reason = format!(
                "\"{hostname}\" must have 1 to {MAX_HOSTNAME} letters, digits, \"-\", \".\" or \"_\""
            );
            return Err(invalid("--hostname", reason));
        }
    }
    Ok(())
}

fn resolver(container: &ContainerSpec) -> Result<(), Invalid> {
    let odd =
        |text: &str| text.is_empty() || text.contains(|c: char| c.is_whitespace() || c == '\0');
    if let Some((name, _)) = container.hosts.iter().find(|(name, _)| odd(name)) {
        let reason = format!("\"{name}\" is not a host name; use NAME:ADDRESS");
        return Err(invalid("--host", reason));
    }
    let dns = &container.dns;
    if dns.servers.iter().any(|server| server.is_unspecified()) {
        return Err(invalid(
            "--dns",
            "an address of a server is required, not the unspecified address",
        ));
    }
    if let Some(search) = dns.search.iter().find(|search| odd(search)) {
        let reason = format!("\"{search}\" is not a domain; \".\" alone means none");
        return Err(invalid("--dns-search", reason));
    }
    if let Some(option) = dns.options.iter().find(|option| odd(option)) {
        let reason = format!("\"{option}\" is not an option such as ndots:2");
        return Err(invalid("--dns-option", reason));
    }
    Ok(())
}

fn privileges(privileges: &Privileges) -> Result<(), Invalid> {
    let lists = [
        ("--cap-add", &privileges.cap_add),
        ("--cap-drop", &privileges.cap_drop),
    ];
    for (field, names) in lists {
        if let Some(unknown) = names.iter().find(|name| capability(name).is_none()) {
            let reason = format!(
                "unknown capability \"{unknown}\"; valid values: ALL, {}",
                CAPABILITIES.join(", ")
            );
            return Err(invalid(field, reason));
        }
    }
    privileges.devices.iter().try_for_each(device)
}

fn device(device: &Device) -> Result<(), Invalid> {
    absolute("--device", &device.source)?;
    absolute("--device", &device.target)?;
    let letters: BTreeSet<char> = device.permissions.chars().collect();
    let known = letters.iter().all(|letter| "rwm".contains(*letter));
    if !known || letters.is_empty() || letters.len() != device.permissions.chars().count() {
        let reason = format!(
            "\"{}\" is not a combination of r (read), w (write) and m (mknod)",
            device.permissions
        );
        return Err(invalid("--device", reason));
    }
    Ok(())
}

fn ulimits(limits: &[Ulimit]) -> Result<(), Invalid> {
    let mut names = BTreeSet::new();
    for limit in limits {
        let name = limit.name.as_str();
        let wrong = |reason: String| Err(invalid("--ulimit", format!("{name}: {reason}")));
        if !ULIMITS.contains(&name) {
            return wrong(format!(
                "unknown ulimit; valid names: {}",
                ULIMITS.join(", ")
            ));
        }
        if !names.insert(name) {
            return wrong("is specified twice".to_owned());
        }
        if limit.soft < -1 || limit.hard < -1 {
            return wrong("a limit must be a number, or -1 for unlimited".to_owned());
        }
        let beyond = limit.soft > limit.hard || limit.soft == -1;
        if limit.hard != -1 && beyond {
            return wrong(format!(
                "the soft limit {} is above the hard limit {}; lower it",
                limit.soft, limit.hard
            ));
        }
    }
    Ok(())
}

fn health(check: &HealthCheck) -> Result<(), Invalid> {
    match &check.test {
        Some(HealthTest::Command(words)) if words.first().is_none_or(String::is_empty) => {
            return Err(invalid("--health-cmd", "the command is empty"));
        }
        Some(HealthTest::Shell(line)) if line.trim().is_empty() => {
            return Err(invalid(
                "--health-cmd",
                "is empty; use --no-healthcheck to disable the image's health check",
            ));
        }
        Some(HealthTest::None) => {
            let settings = HealthCheck {
                test: None,
                ..check.clone()
            };
            if settings != HealthCheck::default() {
                let reason = "takes the check away, so no other option of it can be given";
                return Err(invalid("--no-healthcheck", reason));
            }
        }
        _ => {}
    }
    let times = [
        ("--health-interval", check.interval),
        ("--health-timeout", check.timeout),
        ("--health-start-interval", check.start_interval),
    ];
    for (field, time) in times {
        if time.is_some_and(|time| time.as_millis() == 0) {
            return Err(invalid(field, "must be at least 1ms"));
        }
    }
    if check.retries == Some(0) {
        return Err(invalid("--health-retries", "must be at least 1"));
    }
    Ok(())
}

/// Checks that a container or host path is absolute and contains no `..`.
pub(super) fn absolute(field: &'static str, path: &str) -> Result<(), Invalid> {
    if !path.starts_with('/') || path.contains('\0') {
        let reason = format!("\"{path}\" is not an absolute path; it must begin with /");
        return Err(invalid(field, reason));
    }
    if path.split('/').any(|part| part == "..") {
        return Err(invalid(
            field,
            format!("\"{path}\" must not contain \"..\""),
        ));
    }
    Ok(())
}

#[cfg(test)]
#[path = "container_tests.rs"]
mod tests;
