//! The gRPC service for image builds: gives the builder its base images, and publishes the names of what it builds.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use skep_builder::{
    BaseImages, BuildError, Builder, BuilderPaths, Context, Event, Limits, Network, Options,
};
use skep_image::registry::Reference;
use skep_image::{ImagePlatform, Progress, Store};
use skep_manager::actor;
use skep_manager::remote::BuildAccess;
use skep_proto::image::{BUILT_IN, Digest, Image, RegistryAuth, familiar};
use skep_proto::spec::host::parse_address;
use skep_proto::wire;
use skep_proto::wire::build_progress::Event as WireEvent;
use skep_proto::wire::builds_server::{Builds, BuildsServer};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{Node, Pull};
use crate::config::Settings;
use crate::registry_errors::Wording;

/// The capacity of the queue to a slow client.
const QUEUE_CAPACITY: usize = 16;

/// Returns the builder's directories. They are its own, so that the agent never finds a build container.
pub fn paths(config: &Settings) -> BuilderPaths {
    BuilderPaths {
        data: config.data_root.join("build"),
        volatile: config.exec_root.join("build"),
        cgroup_parent: std::path::Path::new(crate::config::CGROUP)
            .join(skep_runtime::cgroup::BUILDS),
    }
}

/// Returns the size of the build cache, and its entries. Blocks.
pub fn cache(store: &Store, paths: &BuilderPaths) -> (wire::Usage, Vec<wire::BuildCacheEntry>) {
    let millis = |at: SystemTime| {
        wire::millis(
            at.duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default(),
        )
    };
    let layers = store
        .cache_entries()
        .into_iter()
        .map(|it| wire::BuildCacheEntry {
            id: it.diff_id.hex(),
            is_mount: false,
            bytes: it.bytes,
            shared: it.shared,
            used_ms: millis(it.used),
        });
    let mounts = paths
        .cache_mounts()
        .into_iter()
        .map(|it| wire::BuildCacheEntry {
            id: it.id,
            is_mount: true,
            bytes: it.bytes,
            shared: false,
            used_ms: millis(it.used),
        });
    let entries = Vec::from_iter(layers.chain(mounts));
    let bytes = entries
        .iter()
        .filter(|it| !it.shared)
        .map(|it| it.bytes)
        .sum();
    let usage = wire::Usage {
        total: u32::try_from(entries.len()).unwrap_or(u32::MAX),
        active: 0,
        bytes,
        reclaimable: bytes,
    };
    (usage, entries)
}

/// The gRPC service for the builds of one node.
pub struct BuildsService {
    node: Arc<Node>,
}

/// Returns the service for `node`.
pub fn server(node: &Arc<Node>) -> BuildsServer<BuildsService> {
    BuildsServer::new(BuildsService { node: node.clone() })
}

impl BuildsService {
    fn builder(&self) -> Result<&Builder, Status> {
        self.node
            .builder
            .get()
            .ok_or_else(|| Status::unavailable("the daemon is starting; try again"))
    }

    /// Returns the limits of the caller, if that is a stack token.
    async fn access(
        &self,
        metadata: &tonic::metadata::MetadataMap,
    ) -> Result<Option<BuildAccess>, Status> {
        let Some(actor) = metadata
            .get(actor::HEADER)
            .and_then(|value| value.to_str().ok())
        else {
            return Ok(None);
        };
        let state = self.node.cluster_state().await;
        BuildAccess::of(
            state.ok_or_else(|| {
                Status::unavailable("this node is no longer a manager; try again")
            })?,
            actor,
        )
    }
}

/// Checks the request of a stack token, and returns the builder for it.
fn confine(
    builder: Builder,
    access: &BuildAccess,
    options: &Options,
    tags: &[String],
) -> Result<Builder, Status> {
    access.check_tags(tags)?;
    if let Network::Named(name) = &options.network {
        access.check_network(name)?;
    }
    for name in &options.cache_from {
        access.check_base(name)?;
    }
    let refusal = access
        .check_network("host")
        .err()
        .map(|status| status.message().to_owned());
    Ok(builder.confined(access.cache_name(), refusal))
}

fn named_contexts(entries: &[String]) -> Result<BTreeMap<String, String>, Status> {
    let pairs = entries.iter().map(|entry| {
        let (name, image) = entry
            .split_once('=')
            .ok_or_else(|| Status::invalid_argument("contexts: expected NAME=IMAGE"))?;
        Ok((familiar(name), image.to_owned()))
    });
    pairs.collect()
}

/// The images of the node, of the cluster, and of registries.
struct NodeImages {
    node: Arc<Node>,
    logins: BTreeMap<String, RegistryAuth>,
    /// Whether a tag is pulled even if the node has it.
    pull: bool,
    /// Keeps the base images from being pruned until the build ends.
    leased: skep_image::Store,
    /// The images that stand for names in the Dockerfile.
    contexts: BTreeMap<String, String>,
    access: Option<BuildAccess>,
    /// Why the token may not read an image. The builder keeps only the text of that error.
    denial: OnceLock<Status>,
}

impl NodeImages {
    fn status(&self, error: BuildError) -> Status {
        match self.denial.get() {
            Some(denial) => Status::new(denial.code(), error.to_string()),
            None => status(error),
        }
    }

    /// Adds an image to the build's lease, and returns whether it was still there.
    async fn lease(&self, digest: Digest) -> bool {
        let store = self.leased.clone();
        // It fails only while the daemon stops.
        drop(skep_runtime::blocking::spawn(move || store.add_to_lease(digest)).await);
        self.leased.image(&digest).is_some()
    }
}

impl BaseImages for NodeImages {
    fn is_context(&self, name: &str) -> bool {
        self.contexts.contains_key(&familiar(name))
    }

    fn find<'a>(
        &'a self,
        name: &'a str,
        platform: &'a ImagePlatform,
    ) -> BoxFuture<'a, Result<Digest, String>> {
        Box::pin(async move {
            let context = self.contexts.get(&familiar(name));
            let name = context.map_or(name, String::as_str);
            // A context may have been built a moment ago.
            let pull = self.pull && context.is_none();
            if let Some(access) = &self.access {
                access.check_base(name).map_err(|status| {
                    let text = status.message().to_owned();
                    self.denial.get_or_init(|| status);
                    text
                })?;
            }

            let store = self.node.store();
            if familiar(name) == BUILT_IN && !name.contains('@') && platform.is_own() {
                let store = store.clone();
                let built_in = skep_runtime::blocking::spawn(move || store.built_in()).await;
                let built_in = built_in.map_err(|error| error.to_string())?;
                return Ok(built_in.map_err(|error| error.to_string())?.digest);
            }
            if let Ok(digest) = name.parse() {
                return Ok(digest);
            }
            let reference = Reference::parse(name).map_err(|error| error.to_string())?;
            let local = match reference.digest {
                Some(digest) => store.image(&digest).filter(|it| it.platform == *platform),
                None => store.named_for(&familiar(name), platform).filter(|_| !pull),
            };
            if let Some(image) = local
                && self.lease(image.digest).await
            {
                return Ok(image.digest);
            }
            if !pull && reference.digest.is_none() {
                let (store, name) = (store.clone(), familiar(name));
                let damage =
                    skep_runtime::blocking::spawn(move || store.damage_of_local(&name)).await;
                damage
                    .map_err(|error| error.to_string())?
                    .map_or(Ok(()), Err)?;
            }
            // A prune may take the image between the end of the pull's lease and the start of the build's.
            loop {
                let request = Pull {
                    name,
                    platform: Some(platform.clone()).filter(|it| !it.is_own()),
                    auth: self.logins.get(&reference.registry).cloned(),
                    prefer_cluster: !pull,
                    may_be_implicit: true,
                };
                let pulled = self.node.pull_image(request, &Progress::default()).await;
                let pulled = pulled.map_err(|error| format!("cannot pull {name}: {error:#}"))?;
                if self.lease(pulled.image.digest).await {
                    return Ok(pulled.image.digest);
                }
            }
        })
    }
}

#[tonic::async_trait]
impl Builds for BuildsService {
    async fn build(
        &self,
        request: Request<Streaming<wire::BuildInput>>,
    ) -> Result<Response<BoxStream<'static, Result<wire::BuildProgress, Status>>>, Status> {
        let wording = Wording::of(&request);
        let (metadata, _, mut inputs) = request.into_parts();
        let mut first = inputs.message().await?.unwrap_or_default();
        if wording
            .platform(&first.node_platform)?
            .is_some_and(|platform| !platform.is_own())
        {
            return Err(Status::failed_precondition(format!(
                "this manager's platform is not {}; deploy through a manager of that platform, or use skep build --push",
                first.node_platform
            )));
        }
        let missing = || Status::invalid_argument("the first message has no options");
        let mut message = first.options.take().ok_or_else(missing)?;
        let tags = std::mem::take(&mut message.tags);
        let logins = std::mem::take(&mut message.logins).into_iter();
        let images = Arc::new(NodeImages {
            node: self.node.clone(),
            logins: logins.map(|(host, auth)| (host, auth.into())).collect(),
            pull: message.pull,
            leased: self.node.store().with_lease(),
            contexts: named_contexts(&first.contexts)?,
            access: self.access(&metadata).await?,
            denial: OnceLock::new(),
        });
        let platform = wording.platform(&message.platform)?.unwrap_or_default();
        let mut options = options(message, platform, &tags).map_err(Status::invalid_argument)?;
        options.has_partial_context = std::mem::take(&mut first.is_partial);
        options.networks = Some(Arc::new(self.node.standalone()));
        let (events, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let mut leased = self.builder()?.with_lease();
        if let Some(access) = &images.access {
            leased = confine(leased, access, &options, &tags)?;
        }
        let late_events = events.clone();
        let building = leased.build(options, context(first, inputs), images.clone(), events);
        let node = self.node.clone();
        let result = async move {
            let image = building.await;
            let image = image.map_err(|error| images.status(error))?;
            let digest = image.digest.to_string();
            let warnings = node.tag_image(&digest, &tags).await.map_err(|error| {
                let tags = tags.join(", ");
                Status::aborted(format!(
                    "cannot name the built image {digest} {tags}: {error:#}"
                ))
            })?;
            for warning in warnings {
                // This fails if the client has disconnected.
                drop(late_events.send(Event::Warning(warning)).await);
            }
            drop(leased);
            Ok(WireEvent::Image(wire::Image::from(&Image {
                name: String::new(),
                digest: image.digest,
                size: image.size,
                named_by: None,
            })))
        };
        Ok(Response::new(responses(receiver, Box::pin(result))))
    }

    async fn prune(
        &self,
        request: Request<wire::PruneBuildsRequest>,
    ) -> Result<Response<wire::PruneBuildsAnswer>, Status> {
        let wire::PruneBuildsRequest { all, before_ms } = request.into_inner();
        let before = before_ms.map(Duration::from_millis);
        let before = before.and_then(|since| SystemTime::UNIX_EPOCH.checked_add(since));
        let (builder, before) = (
            self.builder()?.clone(),
            before.unwrap_or_else(SystemTime::now),
        );
        let pruned = skep_runtime::blocking::spawn(move || builder.prune(all, before)).await;
        let pruned = pruned.map_err(io::Error::other).flatten();
        let reclaimed = pruned.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(wire::PruneBuildsAnswer { reclaimed }))
    }
}

/// Sends the events of a build and then its result. The build is cancelled when the client disconnects.
fn responses(
    events: mpsc::Receiver<Event>,
    result: BoxFuture<'static, Result<WireEvent, Status>>,
) -> BoxStream<'static, Result<wire::BuildProgress, Status>> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let mut sender = sender;
        tokio::select! {
            () = sender.closed() => {}
            result = result => drop(sender.send(result)),
        }
    });
    let stopping = |_| Status::unavailable("the daemon is shutting down");
    let last = stream::once(async move { receiver.await.map_err(stopping)? });
    let events = ReceiverStream::new(events).map(|event| Ok(wire_event(event)));
    let progress = |event| wire::BuildProgress { event: Some(event) };
    events.chain(last).map(move |it| it.map(progress)).boxed()
}

fn status(error: BuildError) -> Status {
    match error {
        BuildError::Invalid(text) => Status::invalid_argument(text),
        BuildError::NeedsWholeContext => Status::out_of_range(error.to_string()),
        BuildError::Failed(_) | BuildError::Cancelled => Status::aborted(error.to_string()),
    }
}

fn options(
    message: wire::BuildOptions,
    platform: ImagePlatform,
    tags: &[String],
) -> Result<Options, String> {
    tags.iter().try_for_each(|tag| Reference::check_tag(tag))?;
    let host = |text: &String| {
        let is_name = |name: &str| !name.is_empty() && !name.contains(char::is_whitespace);
        let pair = text
            .split_once([':', '='])
            .filter(|(name, _)| is_name(name));
        let host =
            pair.and_then(|(name, address)| Some((name.to_owned(), parse_address(address)?)));
        host.ok_or_else(|| format!("\"{text}\" is not NAME:ADDRESS, such as db:10.0.0.9"))
    };
    let given = |text: String| Some(text).filter(|it| !it.is_empty());
    let limits = message.limits.unwrap_or_default();
    Ok(Options {
        dockerfile: given(message.dockerfile).unwrap_or_else(|| "Dockerfile".to_owned()),
        dockerfile_text: message.dockerfile_text,
        target: given(message.target),
        args: message.args,
        labels: message.labels,
        secrets: message.secrets,
        no_cache: message.no_cache,
        network: message.network.as_str().into(),
        networks: None,
        has_partial_context: false,
        platform,
        limits: Limits {
            memory: limits.memory,
            memory_swap: limits.memory_swap,
            cpu_shares: limits.cpu_shares,
            cpu_period: limits.cpu_period,
            cpu_quota: limits.cpu_quota,
            cpuset_cpus: limits.cpuset_cpus,
            cpuset_mems: limits.cpuset_mems,
            shm_size: limits.shm_size,
            ulimits: limits.ulimits.into_iter().map(Into::into).collect(),
        },
        squash: message.squash,
        cache_from: message.cache_from,
        cache_from_only: message.cache_from_only,
        hosts: message.hosts.iter().map(host).collect::<Result<_, _>>()?,
    })
}

/// Returns the context in the messages. A tar archive that is cut between two files looks complete, so the client says
/// where it ends.
fn context(first: wire::BuildInput, rest: Streaming<wire::BuildInput>) -> Context {
    let inputs = stream::iter([Ok(first)]).chain(rest);
    let chunks = stream::unfold(Some(inputs), |inputs| async move {
        let mut inputs = inputs?;
        Some(match inputs.next().await {
            Some(Ok(input)) => {
                let is_last = input.end || input.is_partial;
                (Ok(input.context), (!is_last).then_some(inputs))
            }
            _ => (Err(io::Error::other("the client stopped sending it")), None),
        })
    });
    chunks.boxed()
}

fn wire_event(event: Event) -> WireEvent {
    match event {
        Event::Started {
            step,
            stage,
            number,
            total,
            instruction,
        } => WireEvent::Started(wire::BuildStepStarted {
            step,
            stage,
            number,
            total,
            instruction,
        }),
        Event::Output { step, text, stderr } => {
            WireEvent::Output(wire::BuildStepOutput { step, text, stderr })
        }
        Event::Exited {
            step,
            command,
            code,
        } => WireEvent::Exited(wire::BuildStepExited {
            step,
            command,
            code,
        }),
        Event::Finished { step, cached } => {
            WireEvent::Finished(wire::BuildStepFinished { step, cached })
        }
        Event::Warning(text) => WireEvent::Warning(text),
    }
}
