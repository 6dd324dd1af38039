//! Per-container files: hostname, hosts, resolv.conf and the optional init.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use skep_proto::container_id;
use skep_proto::ids::TaskId;
use skep_proto::spec::{ContainerSpec, DnsConfig, host};

use super::super::{ContainerRequest, ExecError};
use super::mounts::{Owner, Planned};
use skep_runtime::bundle::{Attachment, Bind, Bundle};
use skep_runtime::mounts::EXEC_OPTION;

/// The path of the init in a container. /dev is a tmpfs, so the image's files stay unchanged.
const INIT: &str = "/dev/skep-init";
/// Where it is if the user mounts something at /dev: no mount can cover the root.
const INIT_OUTSIDE_DEV: &str = "/.skep-init";

/// The init binary, built by the build script.
static PROGRAM: &[u8] = skep_embedded::INIT;

/// Its file name next to the task directories; it cannot clash with a task id.
const INIT_FILE: &str = "init";
/// The file that holds the task's notice for the user.
const NOTE: &str = "note";
/// An empty placeholder file for secrets and configs.
const PLACEHOLDER_FILE: &str = "place";
/// The per-container files, mounted under the same names in /etc.
const FILES: [&str; 3] = ["hostname", "hosts", "resolv.conf"];
/// The address of netd's DNS server in every container.
const RESOLVER: &str = "127.0.0.11";
/// The node's own resolver configuration.
const HOST_RESOLV_CONF: &str = "/etc/resolv.conf";
/// The address of a container's host name if it has no network, as on a Debian machine without a permanent address.
const FALLBACK_ADDRESS: &str = "127.0.1.1";

fn failed(path: &Path, error: &std::io::Error) -> ExecError {
    ExecError::new(format!("cannot write {}: {error}", path.display()))
}

/// Creates the directory and the shared init binary. Writes nothing if they are up to date, so that a node can start on
/// a full disk.
pub(super) fn open(files: &Path) -> Result<(), ExecError> {
    fs::create_dir_all(files).map_err(|error| failed(files, &error))?;
    let init = files.join(INIT_FILE);
    if fs::read(&init).is_ok_and(|held| held == PROGRAM) {
        return Ok(());
    }
    // Existing containers keep the old file.
    skep_fs::atomic::replace_unsynced(&init, PROGRAM, 0o555).map_err(|error| failed(&init, &error))
}

/// Saves a task's notice for the lifetime of its container.
pub(super) fn save_note(files: &Path, task: TaskId, note: &str) {
    let directory = files.join(task.to_string());
    let path = directory.join(NOTE);
    let kept = fs::create_dir_all(&directory).and_then(|()| fs::write(&path, note));
    if let Err(error) = kept {
        tracing::warn!(task.id = %task, %error, "cannot save the task's notice; it will be lost when the daemon restarts");
    }
}

/// Returns the saved notice.
pub(super) fn note(files: &Path, task: TaskId) -> Option<String> {
    fs::read_to_string(files.join(task.to_string()).join(NOTE)).ok()
}

/// Removes a container's own files.
pub(super) fn remove(files: &Path, task: TaskId) -> Result<(), ExecError> {
    let directory = files.join(task.to_string());
    skep_fs::tree::remove(&directory)
        .map_err(|error| ExecError::new(format!("cannot remove {}: {error}", directory.display())))
}

/// A container's own `hostname` file. Programs find the ID of their container in the source of this mount, in
/// `/proc/self/mountinfo`, and some look for Docker's directory names before it.
pub(super) fn hostname(files: &Path, task: TaskId) -> PathBuf {
    match container_id::long(&task.to_string()) {
        Some(long) => files.join(format!("{task}/docker/containers/{long}/hostname")),
        None => files.join(task.to_string()).join("hostname"),
    }
}

/// The path of one of a container's own files.
fn path_of(files: &Path, task: TaskId, name: &str) -> PathBuf {
    match name {
        "hostname" => hostname(files, task),
        _ => files.join(task.to_string()).join(name),
    }
}

/// The mounts of the files that [`write`] makes. Until a secret or config is given, an empty file that cannot be written
/// stands in its place.
pub(super) fn mounts(files: &Path, request: &ContainerRequest) -> Vec<(Attachment, Owner)> {
    let (spec, directory) = (&request.spec, files.join(request.id.to_string()));
    let names = FILES.iter().map(|name| {
        let shared = request.joins.hosts.clone().filter(|_| *name == "hosts");
        let source = shared.unwrap_or_else(|| path_of(files, request.id, name));
        // Tasks of release 0.1.0 may rely on writing to them.
        let read_only = spec.read_only && request.id.is_standalone();
        let bind = Bind {
            read_only,
            ..Bind::new(source, Path::new("/etc").join(name))
        };
        (Attachment::Bind(bind), Owner::Names)
    });
    let secrets = spec.secrets.iter().map(|used| &used.target);
    let targets = secrets.chain(spec.configs.iter().map(|used| &used.target));
    let places = targets.map(|target| {
        let bind = Bind {
            read_only: true,
            ..Bind::new(directory.join(PLACEHOLDER_FILE), target)
        };
        (Attachment::Bind(bind), Owner::Secret)
    });
    names.chain(places).collect()
}

/// The init as a mount that lies in none of the others, and its path in the container.
pub(super) fn init(files: &Path, others: &[Planned]) -> (Attachment, &'static str) {
    let covered = others.iter().any(|it| Path::new(INIT).starts_with(&it.at));
    let target = if covered { INIT_OUTSIDE_DEV } else { INIT };
    let bind = Bind {
        read_only: true,
        ..Bind::new(files.join(INIT_FILE), target)
    };
    (Attachment::Bind(bind), target)
}

/// Lets the init run from a data root that is mounted `noexec`.
pub(super) fn allow_init(files: &Path, bundle: &mut Bundle) {
    let init = Some(files.join(INIT_FILE));
    for mount in bundle.spec.mounts_mut().iter_mut().flatten() {
        if *mount.source() == init {
            let mut options = mount.options().clone().unwrap_or_default();
            options.push(EXEC_OPTION.to_owned());
            mount.set_options(Some(options));
        }
    }
}

/// Writes a container's own files below `files`.
pub(super) fn write(
    files: &Path,
    request: &ContainerRequest,
    hostname: &str,
) -> Result<(), ExecError> {
    let spec = &request.spec;
    let own = own_addresses(&request.addresses);
    let nodes = fs::read_to_string(HOST_RESOLV_CONF).unwrap_or_default();
    let contents = [
        format!("{hostname}\n"),
        match request.host_network {
            // The first match counts, so the node's own entries come before the fallback address.
            true => format!(
                "{}{}\n{}",
                hosts(spec, &[], hostname),
                fs::read_to_string("/etc/hosts").unwrap_or_default(),
                own_hosts(&own, hostname)
            ),
            false => hosts(spec, &own, hostname),
        },
        match request.host_network {
            true => host_resolv_conf(&spec.dns, &nodes),
            false => resolv_conf(&spec.dns, &nodes),
        },
    ];
    let deepest = self::hostname(files, request.id);
    let directory = deepest.parent().unwrap_or(files);
    fs::create_dir_all(directory).map_err(|error| failed(directory, &error))?;
    let has_places = !spec.secrets.is_empty() || !spec.configs.is_empty();
    let place = has_places.then(|| (PLACEHOLDER_FILE, String::new()));
    for (name, content) in FILES.into_iter().zip(contents).chain(place) {
        let path = path_of(files, request.id, name);
        fs::write(&path, content).map_err(|error| failed(&path, &error))?;
    }
    Ok(())
}

/// Returns the addresses of a container's own host name. There is always one: programs such as RabbitMQ do not start if
/// it does not resolve, and no DNS server knows it.
fn own_addresses(addresses: &[Ipv4Addr]) -> Vec<String> {
    match addresses.is_empty() {
        true => vec![FALLBACK_ADDRESS.to_owned()],
        false => addresses.iter().map(Ipv4Addr::to_string).collect(),
    }
}

/// Returns the address at which containers reach their node: that of the egress bridge. Without the bridge, only a
/// container on the node's own network reaches it.
pub(crate) fn node_address() -> IpAddr {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let mut bridge = interfaces.filter(|it| it.interface_name == skep_netd::names::EGRESS_BRIDGE);
    let address = bridge.find_map(|it| Some(it.address?.as_sockaddr_in()?.ip()));
    address.unwrap_or(Ipv4Addr::LOCALHOST).into()
}

/// Returns the resolv.conf of a container with a network of its own and no DNS options. Blocks.
pub(crate) fn node_resolv_conf() -> String {
    let nodes = fs::read_to_string(HOST_RESOLV_CONF).unwrap_or_default();
    resolv_conf(&DnsConfig::default(), &nodes)
}

fn hosts(spec: &ContainerSpec, own: &[String], hostname: &str) -> String {
    let mut text = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n".to_owned();
    for (name, address) in &spec.hosts {
        let address = if *address == host::GATEWAY {
            node_address()
        } else {
            *address
        };
        text.push_str(&format!("{address}\t{name}\n"));
    }
    text + &own_hosts(own, hostname)
}

fn own_hosts(own: &[String], hostname: &str) -> String {
    let names = own_names(hostname, "");
    own.iter()
        .map(|address| format!("{address}\t{names}\n"))
        .collect()
}

/// Returns the names of a container's own lines in `/etc/hosts`. `hostname -f` prints the first.
pub(crate) fn own_names(hostname: &str, domain: &str) -> String {
    let mut names = Vec::new();
    if !domain.is_empty() {
        names.push(format!("{hostname}.{domain}"));
    }
    names.push(hostname.to_owned());

    // RabbitMQ and others look up the short name before the first dot, which no DNS server knows.
    names.extend(hostname.split_once('.').map(|(short, _)| short.to_owned()));
    names.join(" ")
}

/// Adds the full name to the own lines of the `hosts` file that [`write`] has made. Writes in place, since it is mounted.
pub(super) fn add_domain(files: &Path, task: TaskId, domain: &str) -> Result<(), ExecError> {
    let read = |path: &Path| fs::read_to_string(path).map_err(|error| failed(path, &error));
    let own = read(&hostname(files, task))?;
    let ending = |domain: &str| format!("\t{}\n", own_names(own.trim(), domain));

    let path = files.join(task.to_string()).join("hosts");
    let text = read(&path)?.replace(&ending(""), &ending(domain));
    fs::write(&path, text).map_err(|error| failed(&path, &error))
}

/// Builds the resolv.conf of a container on the network `host`: the node's, with the service's own settings instead.
fn host_resolv_conf(dns: &DnsConfig, nodes: &str) -> String {
    let servers = dns
        .servers
        .iter()
        .map(|server| format!("nameserver {server}\n"));
    let line = |word, values: &[String]| match values.is_empty() {
        true => String::new(),
        false => format!("{word} {}\n", values.join(" ")),
    };
    let own = [
        servers.collect(),
        line("search", &dns.search),
        line("options", &dns.options),
    ]
    .concat();
    let keyword = |line: &str| line.split_whitespace().next().map(str::to_owned);
    let kept = nodes
        .lines()
        .filter(|line| own.lines().all(|own| keyword(own) != keyword(line)));
    kept.map(|line| format!("{line}\n"))
        .chain([own.clone()])
        .collect()
}

/// Builds resolv.conf. Queries go to netd, which forwards unknown names. Search domains and options are the service's,
/// or else the node's; the search domain `.` means none.
fn resolv_conf(dns: &DnsConfig, nodes: &str) -> String {
    let of_node = |word: &str| -> Vec<String> {
        let mut lines = nodes.lines().filter_map(|line| {
            let mut words = line.split_whitespace();
            (words.next() == Some(word)).then(|| words.map(str::to_owned).collect::<Vec<_>>())
        });
        // The last line wins, as in the C library.
        lines.next_back().unwrap_or_default()
    };
    let search = match dns.search.as_slice() {
        [] => of_node("search"),
        own => own
            .iter()
            .filter(|domain| *domain != ".")
            .cloned()
            .collect(),
    };
    let mut options = match dns.options.as_slice() {
        [] => of_node("options"),
        own => own.to_vec(),
    };
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        // A service name has no dot, and must be tried as is before any search domain.
        options.push("ndots:0".to_owned());
    }
    let mut text = format!("nameserver {RESOLVER}\n");
    if !search.is_empty() {
        text.push_str(&format!("search {}\n", search.join(" ")));
    }
    text.push_str(&format!("options {}\n", options.join(" ")));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_needs_no_disk_space_if_nothing_changed() {
        use std::os::unix::fs::MetadataExt;
        let files = tempfile::tempdir().unwrap();
        let init = files.path().join(INIT_FILE);
        let number = || fs::metadata(&init).unwrap().ino();
        open(files.path()).unwrap();
        let first = number();
        open(files.path()).unwrap();
        assert_eq!(number(), first, "it was written anew");
        fs::remove_file(&init).unwrap();
        fs::write(&init, "of another release").unwrap();
        open(files.path()).unwrap();
        assert!(fs::read(&init).unwrap() == PROGRAM);
    }

    #[test]
    fn resolver_is_netd_with_search_and_options_of_service_or_node() {
        let check = |dns: DnsConfig, nodes: &str, expected: &str| {
            let rest = format!("nameserver 127.0.0.11\n{expected}");
            assert_eq!(resolv_conf(&dns, nodes), rest);
        };
        let nodes = "nameserver 10.0.0.1\nsearch old\nsearch lan home\noptions rotate ndots:3\n";
        check(DnsConfig::default(), "", "options ndots:0\n");
        check(
            DnsConfig::default(),
            nodes,
            "search lan home\noptions rotate ndots:3\n",
        );
        let own = DnsConfig {
            search: vec!["corp".to_owned()],
            options: vec!["timeout:1".to_owned()],
            ..DnsConfig::default()
        };
        check(own, nodes, "search corp\noptions timeout:1 ndots:0\n");
        let none = DnsConfig {
            search: vec![".".to_owned()],
            ..DnsConfig::default()
        };
        check(none, nodes, "options rotate ndots:3\n");
    }

    #[test]
    fn host_networking_uses_the_resolvers_of_the_node_or_the_service() {
        let nodes = "nameserver 127.0.0.53\nsearch lan\n";
        assert_eq!(host_resolv_conf(&DnsConfig::default(), nodes), nodes);
        let own = DnsConfig {
            servers: vec!["192.0.2.1".parse().unwrap()],
            ..DnsConfig::default()
        };
        assert_eq!(
            host_resolv_conf(&own, nodes),
            "search lan\nnameserver 192.0.2.1\n"
        );
    }

    #[test]
    fn the_host_name_resolves_with_and_without_a_network() {
        assert_eq!(own_addresses(&[]), ["127.0.1.1"]);
        let addresses = [Ipv4Addr::new(10, 1, 0, 2), Ipv4Addr::new(10, 2, 0, 2)];
        assert_eq!(own_addresses(&addresses), ["10.1.0.2", "10.2.0.2"]);
    }

    #[test]
    fn the_full_name_comes_first() {
        for (hostname, domain, expected) in [
            ("mail", "", "mail"),
            ("mail", "example.test", "mail.example.test mail"),
            ("mail.eu", "test", "mail.eu.test mail.eu mail"),
        ] {
            assert_eq!(own_names(hostname, domain), expected);
        }
    }

    #[test]
    fn the_hosts_file_has_the_service_entries_and_the_host_name() {
        let spec = ContainerSpec {
            hosts: vec![
                ("db".to_owned(), "10.0.0.9".parse().unwrap()),
                ("six".to_owned(), "fd00::1".parse().unwrap()),
            ],
            ..ContainerSpec::new("x")
        };
        let text = hosts(&spec, &["10.0.1.2".to_owned()], "web");
        assert!(
            text.ends_with("10.0.0.9\tdb\nfd00::1\tsix\n10.0.1.2\tweb\n"),
            "{text}"
        );
        let text = hosts(&spec, &["10.0.1.2".to_owned()], "mq.example.com");
        assert!(text.ends_with("\n10.0.1.2\tmq.example.com mq\n"), "{text}");
    }
}
