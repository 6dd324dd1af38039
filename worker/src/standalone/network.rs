//! Connects a run to its network, and repairs the network while no agent does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skep_netd::{HostPort, InterfaceOptions, NetError};
use skep_proto::endpoint::BRIDGE_ID;
use skep_proto::error::with_causes;
use skep_proto::ids::TaskId;
use skep_proto::network::Predefined;
use skep_proto::spec::{PortSpec, Protocol};
use skep_proto::standalone::{NetworkMode, StandaloneOptions};
use socket2::{Domain, Socket, Type};

use super::{Entry, Error, StandaloneRunner};
use crate::containers::{ContainerRequest, ExecError};

/// Interval between checks whether the agent is gone.
const AGENT_POLL: Duration = Duration::from_secs(1);

/// Held from the choice of a port in a range until it is published, since replicas that start together would choose the same.
static CHOOSING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The network namespace for a run.
pub(super) struct Namespace {
    pub(super) path: PathBuf,
    /// Its published ports.
    pub(super) ports: Vec<PortSpec>,
    /// Another container's namespace, which `path` refers to.
    _open: Option<File>,
}

/// Gives each port that has no published one, or a range, a port that is free now.
fn choose_ports(options: &StandaloneOptions) -> io::Result<Vec<PortSpec>> {
    // They stay open to the end, so that no port is chosen twice.
    let mut probes = Vec::new();
    let mut ports = options.ports.clone();
    let fixed = ports
        .iter()
        .enumerate()
        .filter(|(index, _)| !options.range_ends.contains_key(index));
    let fixed = BTreeSet::from_iter(fixed.map(|(_, it)| (it.protocol, it.published)));
    for (index, port) in ports.iter_mut().enumerate() {
        let mut candidates = match (port.published, options.range_ends.get(&index)) {
            (None, _) => 0..=0,
            (Some(first), Some(last)) => first..=*last,
            (Some(_), None) => continue,
        };
        let kind = match port.protocol {
            Protocol::Tcp => Type::STREAM,
            Protocol::Udp => Type::DGRAM,
        };
        let probe = Socket::new(Domain::IPV4, kind, None)?;
        // Closed connections do not occupy a port, but this listener does.
        probe.set_reuse_address(kind == Type::STREAM)?;
        let bind = |number| probe.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, number)).into());
        if !candidates.any(|it| !fixed.contains(&(port.protocol, Some(it))) && bind(it).is_ok()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        if kind == Type::STREAM {
            probe.listen(0)?;
        }
        port.published = probe.local_addr()?.as_socket().map(|it| it.port());
        probes.push(probe);
    }
    Ok(ports)
}

/// Scripts that try another port recognise Docker's words.
fn attach_failed(error: NetError) -> Error {
    let (NetError::PortTaken { port, .. } | NetError::PortPublished { port, .. }) = &error else {
        return Error::failed(error);
    };
    let phrase = format!("Bind for 0.0.0.0:{port} failed: port is already allocated");
    ExecError::new(format!("{phrase}: {}", with_causes(&error))).into()
}

impl StandaloneRunner {
    /// Prepares the namespace of a container's next run, and completes `request` with what follows from it.
    pub(super) async fn connect(
        &self,
        entry: &Entry,
        request: &mut ContainerRequest,
        leader_timeout: Duration,
    ) -> Result<Namespace, Error> {
        let (id, record) = (entry.id, entry.record());
        let mut namespace = Namespace {
            path: self.netd.host_netns(),
            ports: Vec::new(),
            _open: None,
        };
        match &record.spec.options.network {
            NetworkMode::Container(other) => return self.join(other, request),
            NetworkMode::Predefined(Predefined::Host) => {
                request.host_network = true;
                return Ok(namespace);
            }
            NetworkMode::Predefined(Predefined::None) | NetworkMode::Bridge => {}
        }
        entry.change(|it| it.has_network = true);
        self.serve_without_view().await;
        namespace.path = self.netd.prepare_netns(id).await.map_err(Error::failed)?;
        if !record.spec.options.is_bridged() {
            return Ok(namespace);
        }
        let _choosing = match record.spec.options.range_ends.is_empty() {
            true => None,
            false => Some(CHOOSING.lock().await),
        };
        namespace.ports = choose_ports(&record.spec.options)
            .map_err(|error| ExecError::new(format!("cannot find a free port: {error}")))?;
        let ports = namespace.ports.iter().map(|port| HostPort {
            protocol: port.protocol,
            published: port.published.unwrap_or_default(),
            target: port.target,
            address: port.address,
        });
        let ports: Vec<HostPort> = ports.collect();
        let options = &record.spec.options;
        let mut interfaces = InterfaceOptions {
            default_bridge: options.network == NetworkMode::Bridge,
            macs: BTreeMap::from_iter(options.mac.map(|it| (BRIDGE_ID, it))),
        };
        let mut attachments = Vec::new();
        for used in &options.endpoints {
            let given = self.join_network(id, &record, used, leader_timeout).await?;
            interfaces
                .macs
                .extend(used.mac.map(|it| (given.network, it)));
            attachments.push(given);
        }
        let attached =
            self.netd
                .attach_standalone(id, &attachments, &interfaces, (&ports, &request.spec));
        attached.await.map_err(attach_failed)?;
        self.refresh_member(id, &record).await;
        self.publish_interfaces(id, "connect").await;
        let address = self.netd.egress_address(id).await;
        let on_default = address
            .filter(|_| interfaces.default_bridge)
            .map(|it| it.addr());
        request
            .addresses
            .extend(attachments.iter().map(|it| it.address).chain(on_default));
        entry.change(|it| it.address = address);
        Ok(namespace)
    }

    fn join(&self, reference: &str, request: &mut ContainerRequest) -> Result<Namespace, Error> {
        // Scripts that start such a container again recognise Docker's words.
        let not_running = || {
            Error::Conflict(format!(
                "cannot join network of a non running container: {}; start that container first",
                skep_proto::container_id::for_docker(reference)
            ))
        };
        let found = self.shared.table.find(reference, None);
        let other = found.map_err(|error| Error::Conflict(error.in_option("--network")))?;
        let address = other.status().address;
        request.addresses.extend(address.map(|own| own.addr()));
        let other = other.run().ok_or_else(not_running)?;
        let file = other
            .network_namespace()
            .and_then(|path| File::open(path).ok());
        // Checked afterwards, since the PID of a container that has exited may be another process's.
        let file = file.filter(|_| other.ended().is_none());
        let file = file.ok_or_else(not_running)?;
        let own = std::fs::metadata("/proc/self/ns/net").map_err(Error::failed)?;
        request.host_network = file.metadata().map_err(Error::failed)?.ino() == own.ino();
        if request.spec.hosts.is_empty() && request.spec.hostname.is_none() {
            // Only the generated file: one that a user has mounted may not be meant for others.
            let owner = |path: &Path| path.parent()?.file_name()?.to_str()?.parse::<TaskId>().ok();
            let mut sources = other.mounts().iter().filter_map(|it| it.source.clone());
            request.joins.hosts =
                sources.find(|it| it.ends_with("hosts") && owner(it).is_some() && it.exists());
        }
        if request.spec.hostname.is_none() {
            let name = other
                .env()
                .iter()
                .find_map(|it| it.strip_prefix("HOSTNAME="));
            request.spec.hostname = name.map(str::to_owned);
        }
        Ok(Namespace {
            path: format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into(),
            ports: Vec::new(),
            _open: Some(file),
        })
    }

    /// Frees a container's namespace, address and ports.
    pub(super) async fn disconnect(&self, entry: &Entry) -> Result<(), Error> {
        if entry.status().has_network {
            self.publish_interfaces(entry.id, "disconnect").await;
            self.netd.detach(entry.id).await.map_err(Error::failed)?;
            self.update_member(entry.id, None).await;
            self.release_overlays(entry.id).await;
            entry.change(|it| (it.has_network, it.address) = (false, None));
        }
        Ok(())
    }

    async fn serve_without_view(&self) {
        for failure in self.netd.serve_without_view().await {
            tracing::warn!(error = with_causes(&failure), "cannot program the network");
        }
    }

    /// Repairs the network whenever no agent does. Never returns.
    pub(super) async fn maintain_network(self: Arc<Self>) {
        self.serve_without_view().await;
        self.spawn(Box::pin(Arc::clone(&self).maintain_endpoints()));
        let mut failures = Vec::new();
        loop {
            self.serve_without_view().await;
            if self.shared.config.network.has_agent() {
                tokio::time::sleep(AGENT_POLL).await;
                continue;
            }
            let changes = self.netd.changes().await;
            let repairs = self.netd.repair(changes).await;
            for repair in &repairs.repaired {
                tracing::warn!(
                    repair,
                    "repaired the network after something else changed it"
                );
            }
            let failed = Vec::from_iter(repairs.failures.iter().map(|it| with_causes(it)));
            for error in failed.iter().filter(|error| !failures.contains(*error)) {
                tracing::warn!(error, "cannot repair the network; retrying");
            }
            failures = failed;
        }
    }
}
