//! Applies the container flags of `service update`. Pure.

use skep_proto::spec::{ContainerSpec, Privileges};

use super::args::UpdateContainerArgs;
use crate::args::read::container::RESET_CAPABILITIES;

/// Applies the flags to `spec`.
pub(super) fn change(spec: &mut ContainerSpec, args: &UpdateContainerArgs) {
    spec.read_only = args.read_only.unwrap_or(spec.read_only);
    spec.init = args.init.unwrap_or(spec.init);
    spec.tty = args.tty.unwrap_or(spec.tty);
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
    args.security.apply(spec);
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
}

fn change_privileges(privileges: &mut Privileges, args: &UpdateContainerArgs) {
    let add = reset(&mut privileges.cap_add, &args.cap_add);
    let mut drop = reset(&mut privileges.cap_drop, &args.cap_drop);
    // As in Docker, adding takes precedence.
    drop.retain(|name| !add.contains(name));
    list(&mut privileges.cap_add, &add, &drop);
    list(&mut privileges.cap_drop, &drop, &add);
    privileges.privileged = args.privileged.unwrap_or(privileges.privileged);
    privileges.devices.retain(|device| {
        let anew = args.device_add.iter().any(|it| it.target == device.target);
        !anew && !args.device_rm.contains(&device.target)
    });
    privileges.devices.extend(args.device_add.iter().cloned());
}

/// Empties `had` if `given` contains `RESET`, and returns the other names.
fn reset(had: &mut Vec<String>, given: &[String]) -> Vec<String> {
    let names = given.iter().filter(|name| *name != RESET_CAPABILITIES);
    let names: Vec<String> = names.cloned().collect();
    if names.len() < given.len() {
        had.clear();
    }
    names
}

fn list<T: Clone + PartialEq>(had: &mut Vec<T>, add: &[T], remove: &[T]) {
    had.retain(|one| !remove.contains(one));
    for added in add {
        if !had.contains(added) {
            had.push(added.clone());
        }
    }
}
