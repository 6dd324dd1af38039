//! Tests that command-line options reach the spec.

use clap::Parser;
use skep_proto::spec::{MountSource, Seccomp};
use skep_proto::validate;

use super::*;
use crate::commands::grammar::{CommandLine, RootCommand};
use crate::commands::service::args::ServiceCommand;
use crate::commands::service::create::build_spec;
use crate::commands::service::files::Files;

fn typed(words: &[&str]) -> ContainerSpec {
    let line = ["skep", "service", "create"]
        .iter()
        .chain(words)
        .chain(&["app"]);
    let RootCommand::Service(ServiceCommand::Create(args)) =
        CommandLine::try_parse_from(line).unwrap().command
    else {
        panic!("another command")
    };
    let spec = build_spec(*args, Vec::new(), Files::default()).unwrap();
    spec.task.container
}

#[test]
fn options_have_dockers_names_and_reach_the_spec() {
    let spec = typed(&[
        "--entrypoint",
        "sh -c 'exit 3'",
        "-u",
        "web:www",
        "--group",
        "log",
        "-w",
        "/srv",
        "--read-only",
        "--init",
        "--host",
        "db:10.0.0.9",
        "--dns",
        "10.0.0.1",
        "--dns-search",
        "corp",
        "--dns-option",
        "ndots:2",
        "--ulimit",
        "nofile=9:10",
        "--sysctl",
        "net.core.somaxconn=9",
        "--cap-add",
        "net_admin",
        "--cap-drop",
        "CAP_CHOWN",
        "--privileged",
        "--security-opt",
        "no-new-privileges",
        "--security-opt",
        "seccomp=unconfined",
        "--device",
        "/dev/fuse:r",
        "--oom-score-adj",
        "-500",
        "--shm-size",
        "1m",
        "--mount",
        "type=tmpfs,target=/t",
        "-v",
        "rows:/v:ro",
    ]);
    assert_eq!(spec.entrypoint, ["sh", "-c", "exit 3"]);
    assert_eq!(spec.user.as_deref(), Some("web:www"));
    assert_eq!(
        (spec.groups.len(), spec.workdir.as_deref()),
        (1, Some("/srv"))
    );
    assert!(spec.read_only && spec.init);
    assert_eq!(spec.hosts, [("db".to_owned(), "10.0.0.9".parse().unwrap())]);
    assert_eq!((spec.dns.servers.len(), &*spec.dns.search[0]), (1, "corp"));
    assert_eq!((spec.ulimits[0].soft, spec.ulimits[0].hard), (9, 10));
    assert_eq!(spec.sysctls["net.core.somaxconn"], "9");
    let privileges = &spec.privileges;
    assert_eq!(
        (&*privileges.cap_add[0], &*privileges.cap_drop[0]),
        ("NET_ADMIN", "CHOWN")
    );
    assert!(privileges.privileged && privileges.no_new_privileges);
    assert_eq!(privileges.seccomp, Seccomp::Unconfined);
    assert_eq!(privileges.devices[0].permissions, "r");
    assert_eq!((spec.oom_score_adj, spec.shm_size), (-500, Some(1 << 20)));
    assert!(matches!(spec.mounts[0].source, MountSource::Tmpfs { .. }));
    assert!(matches!(&spec.mounts[1].source, MountSource::Volume(used) if used.name.is_some()));
    let task = skep_proto::spec::TaskSpec::new(spec);
    let service = skep_proto::spec::ServiceSpec::new("app", task);
    assert_eq!(validate::service(&service), Ok(()));
}

#[test]
fn empty_values_mean_the_default() {
    let spec = typed(&["--user=", "--shm-size=0", "--health-cmd="]);
    assert_eq!(spec, typed(&[]));
}

#[test]
fn env_flags_override_an_environment_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("env");
    std::fs::write(&path, "A=file\nB=file\nNO_SUCH_VARIABLE_HERE\n").unwrap();
    let spec = typed(&["--env-file", path.to_str().unwrap(), "--env", "A=line"]);
    assert_eq!(spec.env, ["A=file", "B=file", "A=line"]);
}

#[test]
fn host_flag_takes_a_daemon_address_or_a_hosts_entry() {
    let line = [
        "skep",
        "--host",
        "unix:///x",
        "service",
        "create",
        "--host",
        "db:10.0.0.9",
        "app",
    ];
    let cli = CommandLine::try_parse_from(line).unwrap();
    assert_eq!(cli.global.host.as_deref(), Some("unix:///x"));
}

#[test]
fn only_a_quote_that_opens_a_value_needs_an_end() {
    let text = "A=\"one\ntwo\"\nB='closed'\nC=it's\nD='open\nE=\nF";
    assert_eq!(
        Vec::from_iter(crate::commands::environment::lines_with_open_quote(text)),
        [1, 5]
    );
}
