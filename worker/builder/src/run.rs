//! `RUN`: runs a command in a container, and commits its changes as a layer.

mod container;
mod mount_points;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufWriter};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use oci_spec::runtime::Capability;
use skep_image::layer_tar::LayerTar;
use skep_image::{ImagePlatform, Layer};
use skep_proto::image::Digest;
use skep_proto::spec::host::GATEWAY;
use skep_runtime::bundle::{self, Attachment, Bind, ContainerPlan, LogLimits, RootSource};

use crate::cache_mounts::set_permissions;
use crate::copy::{self, Files};
use crate::expand::Variables;
use crate::job::{Job, Outcome};
use crate::options::{Endpoint, Network};
use crate::plan::{Mount, MountKind, PROXY_ARGS, Permissions, Run};
use crate::scratch::{Scratch, cannot};
use crate::transfer::Transfer;
use crate::view::View;
use crate::{key, receive};

/// The same in every build, because programs write it into their output.
const HOSTNAME: &str = "build";
/// The log is in memory. A client that falls further behind misses lines.
const LOG: LogLimits = LogLimits {
    max_bytes: 8 << 20,
    max_files: 3,
};

/// The source of a bind mount.
struct BindSource {
    /// Its files, as `/source`.
    transfer: Transfer,
    /// A path that can be mounted as it is, if the step does not write to it.
    direct: Option<PathBuf>,
}

/// What a command runs on.
pub struct Base<'a> {
    pub layers: &'a [Layer],
    /// Identifies the results of the earlier steps.
    pub results: Vec<Digest>,
    pub platform: ImagePlatform,
}

/// `files` returns the files of a stage, an image or the context.
pub fn run(
    job: &Job<'_>,
    step: u32,
    run: &Run,
    base: &Base<'_>,
    files: &dyn Fn(Option<&str>) -> io::Result<Files>,
) -> io::Result<Outcome> {
    let (mut binds, mut caches) = (Vec::new(), BTreeMap::new());
    for mount in &run.mounts {
        match &mount.kind {
            MountKind::Bind { from, source, .. } => {
                binds.push(bind_source(&files(from.as_deref())?, source)?);
            }
            MountKind::Cache {
                id,
                exclusive,
                permissions,
                ..
            } => {
                let path = job.cache_mount(id, *permissions);
                *caches.entry(path).or_insert(false) |= *exclusive;
            }
            MountKind::Secret { .. } | MountKind::Tmpfs { .. } => {}
        }
    }
    let mounted = binds.iter().map(|bind| bind.transfer.key(&job.waiter));
    let mounted = mounted.collect::<io::Result<Vec<_>>>()?;
    let key = key::of_run(run, &base.results, &mounted, job.options);
    job.cached(key, &mut || {
        let _claim = job.shared.cache_mounts.claim(&caches, &job.waiter)?;
        let network = run.network.as_ref().unwrap_or(&job.options.network);
        let mut sandbox = Sandbox {
            job,
            endpoint: connect(job, network)?,
            disk: Scratch::new(&job.scratch())?,
            memory: Scratch::new(&job.shared.volatile)?,
            env: run.env.clone(),
            mounts: Vec::new(),
        };
        let plan = sandbox.plan(run, View(job.store().directories(base.layers)), &binds)?;
        container::run(job, step, plan, &base.platform)?;
        job.endpoints.lock().extend(sandbox.endpoint.take());
        let upper = sandbox.disk.path().join("upper");
        if fs::read_dir(&upper)?.next().is_none() {
            return Ok(None);
        }
        let layer = job.store().commit_upper(&upper, &[]);
        layer.map(Some).map_err(io::Error::other)
    })
}

/// Returns a namespace for a step on a bridge. All such steps of a build are on the same one.
fn connect(job: &Job<'_>, network: &Network) -> io::Result<Option<Endpoint>> {
    let (networks, name) = match (&job.options.networks, network) {
        (_, Network::Host | Network::None) | (None, Network::Default) => return Ok(None),
        (None, Network::Named(name)) => {
            return Err(io::Error::other(format!("there is no network {name}")));
        }
        (Some(networks), Network::Default) => (networks, None),
        (Some(networks), Network::Named(name)) => (networks, Some(name.as_str())),
    };
    let idle = job.endpoints.lock().pop();
    let endpoint = match idle {
        Some(endpoint) => Ok(endpoint),
        None => job.waiter.wait(networks.connect(name))?,
    };
    endpoint.map(Some).map_err(io::Error::other)
}

fn bind_source(files: &Files, path: &str) -> io::Result<BindSource> {
    let found = files.find(path)?;
    // A layer's directory may hold whiteouts.
    let directory = found.single_directory().filter(|_| files.from.is_none());
    let direct = found.regular_file().map(Path::to_owned).or(directory);
    let mut top = found
        .entry(Path::new("/source"))?
        .filter(|_| found.is_directory());
    if let Some(top) = top.as_mut().filter(|_| files.from.is_none()) {
        top.owner = (0, 0);
    }
    let items = Vec::from_iter(files.item(Path::new("source"), found)?);
    let transfer = Transfer {
        top,
        ..Transfer::plain(items, "/source")
    };
    Ok(BindSource { transfer, direct })
}

/// The files of one container.
struct Sandbox<'a> {
    job: &'a Job<'a>,
    endpoint: Option<Endpoint>,
    disk: Scratch,
    /// For what must not reach the disk.
    memory: Scratch,
    env: Variables,
    mounts: Vec<Attachment>,
}

impl Sandbox<'_> {
    fn plan(&mut self, run: &Run, view: View, binds: &[BindSource]) -> io::Result<ContainerPlan> {
        let (user, home) = copy::user(&view, &run.user)?;
        self.env.entry("HOME".to_owned()).or_insert(home);
        for (name, value) in &self.job.options.args {
            if PROXY_ARGS.contains(&&*name.to_ascii_uppercase()) {
                self.env
                    .entry(name.clone())
                    .or_insert_with(|| value.clone());
            }
        }
        self.add_system_files(run)?;
        let mut binds = binds.iter();
        for mount in &run.mounts {
            self.add_mount(mount, &mut binds)?;
        }
        // A mount inside another comes after it.
        self.mounts
            .sort_by_key(|it| it.target().components().count());
        let [points, upper, work] = ["points", "upper", "work"].map(|it| self.disk.path().join(it));
        for path in [&points, &upper, &work] {
            fs::create_dir(path).map_err(cannot("create", path))?;
            set_permissions(path, owned_by_root(0o755))?;
        }
        mount_points::create(&points, &upper, &view, &self.mounts)?;
        let lower = [vec![points], view.0].concat();
        let mut plan = ContainerPlan {
            id: format!("build-{:016x}", rand::random::<u64>()),
            root: RootSource::Overlay { lower, upper, work },
            args: run.args.clone(),
            env: self
                .env
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect(),
            cwd: run.directory.clone().into(),
            user,
            hostname: HOSTNAME.to_owned(),
            mounts: std::mem::take(&mut self.mounts),
            log: Some(LOG),
            ..ContainerPlan::default()
        };
        if let Some(endpoint) = &self.endpoint {
            plan.network = bundle::Network::Join(endpoint.namespace.clone());
        } else if *run.network.as_ref().unwrap_or(&self.job.options.network) != Network::None {
            self.job.check_host_network()?;
            plan.network = bundle::Network::Host;
            // With it, a command could read and forge all traffic of the node.
            plan.capabilities.remove(&Capability::NetRaw);
        }
        Ok(plan)
    }

    fn bind(&mut self, source: PathBuf, target: &str, writable: bool) {
        self.mounts.push(Attachment::Bind(Bind {
            read_only: !writable,
            ..Bind::new(source, target)
        }));
    }

    /// Creates a file for the next mount.
    fn file(&self, below: &Scratch, bytes: &[u8], mode: Permissions) -> io::Result<PathBuf> {
        let path = below.path().join(self.mounts.len().to_string());
        fs::write(&path, bytes).map_err(cannot("write", &path))?;
        set_permissions(&path, mode).map(|()| path)
    }

    fn add_system_files(&mut self, run: &Run) -> io::Result<()> {
        let mut hosts = format!("127.0.0.1\tlocalhost {HOSTNAME}\n::1\tlocalhost ip6-localhost\n");
        let gateway = self.endpoint.as_ref().and_then(|it| it.gateway);
        for (name, address) in &self.job.options.hosts {
            let address = match *address {
                GATEWAY => gateway.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
                other => other,
            };
            hosts.push_str(&format!("{address}\t{name}\n"));
        }
        let resolvers = match &self.endpoint {
            Some(endpoint) => endpoint.resolv_conf.clone().into_bytes(),
            None => fs::read("/etc/resolv.conf").unwrap_or_default(),
        };
        for (target, bytes) in [
            ("/etc/hosts", hosts.into_bytes()),
            ("/etc/hostname", format!("{HOSTNAME}\n").into_bytes()),
            ("/etc/resolv.conf", resolvers),
        ] {
            let source = self.file(&self.disk, &bytes, owned_by_root(0o644))?;
            self.bind(source, target, true);
        }
        if let Some(script) = &run.script {
            let source = self.file(&self.disk, script.as_bytes(), owned_by_root(0o755))?;
            self.bind(source, Run::SCRIPT, false);
        }
        Ok(())
    }

    fn add_mount(
        &mut self,
        mount: &Mount,
        binds: &mut std::slice::Iter<'_, BindSource>,
    ) -> io::Result<()> {
        let target = mount.target.as_deref().unwrap_or_default();
        match &mount.kind {
            MountKind::Bind { writable, .. } => {
                if let Some(source) = binds.next() {
                    let direct = source.direct.clone().filter(|_| !writable);
                    let source = direct.map_or_else(|| self.copy_of(&source.transfer), Ok)?;
                    self.bind(source, target, *writable);
                }
            }
            MountKind::Cache {
                id,
                writable,
                permissions,
                ..
            } => {
                let caches = &self.job.shared.cache_mounts;
                let source = caches.open(&self.job.cache_mount(id, *permissions), *permissions)?;
                self.bind(source, target, *writable);
            }
            MountKind::Secret {
                id,
                required,
                env,
                permissions,
            } => match self.job.options.secrets.get(id) {
                Some(secret) => self.add_secret(secret, mount, env.as_deref(), *permissions)?,
                None if *required => {
                    return Err(io::Error::other(format!(
                        "the secret {id} is required; pass it with: --secret id={id},src=FILE"
                    )));
                }
                None => {}
            },
            MountKind::Tmpfs { bytes } => self.mounts.push(Attachment::Tmpfs {
                target: target.into(),
                bytes: *bytes,
                mode: None,
                options: vec!["exec".to_owned()],
                read_only: false,
            }),
        }
        Ok(())
    }

    fn add_secret(
        &mut self,
        secret: &[u8],
        mount: &Mount,
        variable: Option<&str>,
        permissions: Permissions,
    ) -> io::Result<()> {
        if let Some(name) = variable {
            // The runtime would refuse it with an error that shows it.
            let text = str::from_utf8(secret).ok().filter(|it| !it.contains('\0'));
            let binary = || io::Error::other(format!("the secret for {name} is not text"));
            self.env
                .insert(name.to_owned(), text.ok_or_else(binary)?.to_owned());
        }
        if let Some(target) = &mount.target {
            let source = self.file(&self.memory, secret, permissions)?;
            self.bind(source, target, false);
        }
        Ok(())
    }

    /// Copies the source of a bind mount, which may span layers, to where the step may change it.
    fn copy_of(&self, source: &Transfer) -> io::Result<PathBuf> {
        let directory = self.disk.path().join(self.mounts.len().to_string());
        fs::create_dir(&directory)?;
        let mut unpacking = receive::unpacker(&directory).map_err(io::Error::other)?;
        let mut output = BufWriter::with_capacity(64 << 10, &mut unpacking);
        let mut archive = LayerTar::new(&mut output);
        source.write(&mut archive, &self.job.waiter)?;
        archive.finish()?;
        drop(output);
        unpacking.finish().map_err(io::Error::other)?;
        Ok(directory.join("source"))
    }
}

fn owned_by_root(mode: u32) -> Permissions {
    let (uid, gid) = (0, 0);
    Permissions { mode, uid, gid }
}
