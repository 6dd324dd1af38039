//! Lists the differences between two specs by their command-line option names. Pure.
//!
//! Every field is destructured, so a new field causes a compile error here.

use skep_proto::spec::{ContainerSpec, Privileges, ServiceSpec, TaskSpec};

/// Returns the options whose values differ.
pub fn changed(old: &ServiceSpec, new: &ServiceSpec) -> Vec<&'static str> {
    let mut found = Vec::new();
    service(old, new, &mut found);
    found.sort_unstable();
    found.dedup();
    found
}

/// Records `name` if the field differs between the two specs.
macro_rules! differ {
    ($found:ident, $old:ident, $($field:ident => $name:literal),+ $(,)?) => {
        $(if &$old.$field != $field {
            $found.push($name);
        })+
    };
}

fn service(old: &ServiceSpec, new: &ServiceSpec, found: &mut Vec<&'static str>) {
    let ServiceSpec {
        name,
        labels,
        mode,
        autoscale,
        task,
        ports,
        endpoint,
        update,
        rollback,
        lost_after,
        echoes,
    } = new;
    differ!(found, old,
        name => "name",
        labels => "--label",
        mode => "--replicas",
        autoscale => "--autoscale",
        ports => "--publish",
        endpoint => "--endpoint-mode",
        update => "--update-*",
        rollback => "--rollback-*",
        lost_after => "--lost-after",
        echoes => "the fields that are kept for Docker's clients",
    );
    self::task(&old.task, task, found);
}

fn task(old: &TaskSpec, new: &TaskSpec, found: &mut Vec<&'static str>) {
    let TaskSpec {
        container,
        limits,
        reservations,
        restart,
        constraints,
        networks,
        spread,
        max_per_node,
        platforms,
        generic,
        log,
        force,
        fenced,
    } = new;
    differ!(found, old,
        limits => "--limit-*",
        reservations => "--reserve-*",
        restart => "--restart-*",
        constraints => "--constraint",
        networks => "--network",
        spread => "--placement-pref",
        max_per_node => "--replicas-max-per-node",
        platforms => "the platform of the image",
        generic => "--generic-resource",
        log => "--log-driver",
        force => "--force",
        fenced => "--on-partition",
    );
    self::container(&old.container, container, found);
}

fn container(old: &ContainerSpec, new: &ContainerSpec, found: &mut Vec<&'static str>) {
    let ContainerSpec {
        image,
        pull,
        entrypoint,
        args,
        env,
        labels,
        hostname,
        user,
        groups,
        workdir,
        tty,
        read_only,
        init,
        stop_signal,
        stop_grace,
        health,
        mounts,
        secrets,
        configs,
        hosts,
        dns,
        privileges,
        sysctls,
        ulimits,
        oom_score_adj,
        shm_size,
        cgroup,
        namespaces,
        post_start,
        pre_stop,
    } = new;
    differ!(found, old,
        image => "--image",
        pull => "--pull",
        entrypoint => "--entrypoint",
        args => "--args",
        env => "--env",
        labels => "--container-label",
        hostname => "--hostname",
        user => "--user",
        groups => "--group",
        workdir => "--workdir",
        tty => "--tty",
        read_only => "--read-only",
        init => "--init",
        stop_signal => "--stop-signal",
        stop_grace => "--stop-grace-period",
        health => "--health-*",
        mounts => "--mount",
        secrets => "--secret",
        configs => "--config",
        hosts => "--host",
        dns => "--dns",
        sysctls => "--sysctl",
        ulimits => "--ulimit",
        oom_score_adj => "--oom-score-adj",
        shm_size => "--shm-size",
        cgroup => "the CPU, swap and block I/O options",
        namespaces => "--pid, --ipc or --userns",
        post_start => "post_start",
        pre_stop => "pre_stop",
    );
    self::privileges(&old.privileges, privileges, found);
}

fn privileges(old: &Privileges, new: &Privileges, found: &mut Vec<&'static str>) {
    let Privileges {
        cap_add,
        cap_drop,
        privileged,
        no_new_privileges,
        seccomp,
        devices,
    } = new;
    differ!(found, old,
        cap_add => "--cap-add",
        cap_drop => "--cap-drop",
        privileged => "--privileged",
        no_new_privileges => "--security-opt",
        seccomp => "--security-opt",
        devices => "--device",
    );
}
