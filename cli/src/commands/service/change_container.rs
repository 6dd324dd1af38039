//! Applies the container flags of `service update`. Pure.

use std::time::Duration;

use skep_proto::spec::{ContainerSpec, HealthCheck, HealthTest, Privileges};

use super::args::UpdateContainerArgs;
use super::container::secure;

/// Applies the flags to `spec`.
pub(super) fn change(spec: &mut ContainerSpec, args: &UpdateContainerArgs) {
    let text = |typed: &Option<String>, had: &mut Option<String>| {
        if let Some(typed) = typed {
            *had = Some(typed.clone()).filter(|text| !text.is_empty());
        }
    };
    if let Some(words) = &args.entrypoint {
        spec.entrypoint.clone_from(&words.0);
    }
    text(&args.user, &mut spec.user);
    text(&args.workdir, &mut spec.workdir);
    spec.read_only = args.read_only.unwrap_or(spec.read_only);
    spec.init = args.init.unwrap_or(spec.init);
    spec.tty = args.tty.unwrap_or(spec.tty);
    spec.oom_score_adj = args.oom_score_adj.unwrap_or(spec.oom_score_adj);
    if let Some(size) = args.shm_size {
        spec.shm_size = Some(size).filter(|size| *size > 0);
    }
    list(&mut spec.groups, &args.group_add, &args.group_rm);
    let gone = |(name, address): &(String, _)| {
        let host = |(gone, only): &(String, Option<_>)| {
            gone == name && only.is_none_or(|only| only == *address)
        };
        args.host_rm.iter().any(host)
    };
    spec.hosts.retain(|line| !gone(line));
    list(&mut spec.hosts, &args.host_add, &[]);
    list(&mut spec.dns.servers, &args.dns_add, &args.dns_rm);
    list(
        &mut spec.dns.search,
        &args.dns_search_add,
        &args.dns_search_rm,
    );
    list(
        &mut spec.dns.options,
        &args.dns_option_add,
        &args.dns_option_rm,
    );
    change_privileges(&mut spec.privileges, args);
    spec.ulimits.retain(|limit| {
        let anew = args.ulimit_add.iter().any(|it| it.name == limit.name);
        !anew && !args.ulimit_rm.contains(&limit.name)
    });
    spec.ulimits.extend(args.ulimit_add.iter().cloned());
    for name in &args.sysctl_rm {
        spec.sysctls.remove(name);
    }
    spec.sysctls.extend(args.sysctl_add.iter().cloned());
    spec.mounts.retain(|mount| {
        let anew = args.mount_add.iter().any(|it| it.target == mount.target);
        !anew && !args.mount_rm.contains(&mount.target)
    });
    spec.mounts.extend(args.mount_add.iter().cloned());
    change_health(&mut spec.health, args);
}

fn change_privileges(privileges: &mut Privileges, args: &UpdateContainerArgs) {
    list(&mut privileges.cap_add, &args.cap_add, &args.cap_drop);
    list(&mut privileges.cap_drop, &args.cap_drop, &args.cap_add);
    privileges.privileged = args.privileged.unwrap_or(privileges.privileged);
    secure(privileges, &args.security_opt);
    privileges.devices.retain(|device| {
        let anew = args.device_add.iter().any(|it| it.target == device.target);
        !anew && !args.device_rm.contains(&device.target)
    });
    privileges.devices.extend(args.device_add.iter().cloned());
}

fn list<T: Clone + PartialEq>(had: &mut Vec<T>, add: &[T], remove: &[T]) {
    had.retain(|one| !remove.contains(one));
    for added in add {
        if !had.contains(added) {
            had.push(added.clone());
        }
    }
}

fn change_health(health: &mut Option<HealthCheck>, args: &UpdateContainerArgs) {
    if args.no_healthcheck {
        *health = Some(HealthCheck {
            test: Some(HealthTest::None),
            ..HealthCheck::default()
        });
        return;
    }
    let had = health.clone().unwrap_or_default();
    let mut new = had.clone();
    // As in Docker, zero restores the image's value.
    let time = |typed: Option<Duration>, had: Option<Duration>| match typed {
        None => had,
        some => some.filter(|time| !time.is_zero()),
    };
    new.interval = time(args.health_interval, had.interval);
    new.timeout = time(args.health_timeout, had.timeout);
    if let Some(retries) = args.health_retries {
        new.retries = Some(retries).filter(|retries| *retries > 0);
    }
    new.start_period = time(args.health_start_period, had.start_period);
    new.start_interval = time(args.health_start_interval, had.start_interval);
    if let Some(line) = &args.health_cmd {
        // As in Docker, an empty command restores the image's health check.
        new.test = (!line.is_empty()).then(|| HealthTest::Shell(line.clone()));
    } else if had.test == Some(HealthTest::None) && new != had {
        new.test = None;
    }
    *health = Some(new).filter(|check| *check != HealthCheck::default());
}
