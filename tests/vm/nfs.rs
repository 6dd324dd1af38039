//! Volumes on Debian's NFS server, which need a kernel with both the NFS client and server.

use crate::machine::Machine;

/// The first machine serves. What a task writes on the second, the next one finds on the third, by both versions of the
/// protocol; what the server does not export is the task's reason; a volume that is removed leaves the server's files alone.
pub fn rows_follow_their_task(machines: &[Machine]) {
    let server = &machines[0];
    server.run("mkdir -p /srv/rows && echo '/srv/rows *(rw,no_root_squash,no_subtree_check)' > /etc/exports");
    server.run("systemctl start nfs-server");
    let create = |name: &str, export: &str, options: &str| {
        let volume = format!(
            "src={name},dst=/rows,volume-opt=type=nfs,volume-opt=device=:{export},\"volume-opt=o=addr={},{options}\"",
            server.address()
        );
        server.run(&format!("skep service create -d --name {name} --constraint node.hostname==node-2 --mount '{volume}' skep/hello"));
    };
    for (name, options) in [("three", "nfsvers=3,nolock"), ("four", "nfsvers=4")] {
        create(name, "/srv/rows", options);
        machines[1].run(&format!("echo kept > {}/{name}", rows(&machines[1], name)));
        server.run(&format!("skep service update -d {name} --constraint-rm node.hostname==node-2 --constraint-add node.hostname==node-3"));
        machines[2].run(&format!("grep kept {}/{name}", rows(&machines[2], name)));
        server.run(&format!("skep service rm {name}"));
        for machine in &machines[1..] {
            machine.until("nothing uses the volume", &format!("skep volume rm {name}"));
            machine.run("! grep :/srv/rows /proc/mounts");
        }
        server.run(&format!("grep kept /srv/rows/{name}"));
    }
    create("wrong", "/srv/other", "nfsvers=4");
    server.until(
        "its task reports what is missing",
        "skep service ps --no-trunc wrong | grep /srv/other",
    );
    // Without its server, nfsdcld logs an error in a busy loop.
    server.run("skep service rm wrong && systemctl stop nfs-server nfsdcld");
}

/// Waits until the task of a service runs on a machine. Gives its volume as it sees it.
fn rows(machine: &Machine, service: &str) -> String {
    let id = format!("skep container ls -q --filter name={service} --filter status=running");
    machine.until("its task runs here", &format!("{id} | grep ."));
    let pid = machine.run(&format!(
        "skep container inspect --format '{{{{.State.Pid}}}}' $({id})"
    ));
    format!("/proc/{}/root/rows", pid.trim())
}
