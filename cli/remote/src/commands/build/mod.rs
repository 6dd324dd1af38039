//! `skep build` and `skep builder prune`.

pub(crate) mod args;
pub(super) mod context;
mod progress;

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use skep_builder::Needed;
use skep_client::{Code, Responses, RpcError, rpc};
use skep_fs::input;
use skep_image::ImagePlatform;
use skep_proto::image::{Digest, familiar, split_registry};
use skep_proto::limits::BUILD_SECRETS;
use skep_proto::spec::host::address_text;
use skep_proto::wire;
use skep_proto::wire::build_progress::Event;

use super::push;
use super::push::PushArgs;
use crate::commands::client::Client;
use crate::login::Logins;
use crate::output::{self, size::decimal};
use args::{BuildArgs, BuilderCommand, LimitArgs, ProgressArg, PruneArgs, SecretArg};
use progress::BuildProgress;

/// Runs a `skep builder` command.
pub(crate) async fn run(client: &Client, command: BuilderCommand) -> anyhow::Result<ExitCode> {
    match command {
        BuilderCommand::Build(args) => build(client, &args).await?,
        BuilderCommand::Prune(args) => prune(client, &args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn build(client: &Client, args: &BuildArgs) -> anyhow::Result<()> {
    let write_id = |id: &str| {
        args.iidfile.as_ref().map_or(Ok(()), |path| {
            std::fs::write(path, id).with_context(|| format!("cannot write {}", path.display()))
        })
    };
    // A failed build must not leave the ID of an earlier one.
    write_id("")?;
    let inputs = context::open(&args.context, args.file.as_deref())?;
    let id = image(client, args, inputs, BTreeMap::new(), &BTreeMap::new(), "")
        .await?
        .to_string();
    write_id(&id)?;
    if args.quiet {
        output::line(&id)?;
    }
    for name in args.tags.iter().filter(|_| args.push) {
        let args = PushArgs {
            name: name.clone(),
            all_tags: false,
            platform: args.platform.clone(),
            quiet: args.quiet,
        };
        push::run(client, args).await?;
    }
    Ok(())
}

/// Builds an image, with `secrets` besides those of `args`, and shows the progress. `contexts` are the images that
/// stand for names in the Dockerfile. Unless `node_platform` is empty, only a node of that platform builds it.
pub(super) async fn image(
    client: &Client,
    args: &BuildArgs,
    inputs: context::Inputs,
    mut secrets: BTreeMap<String, Vec<u8>>,
    contexts: &BTreeMap<String, String>,
    node_platform: &str,
) -> anyhow::Result<Digest> {
    for secret in &args.secrets {
        let content = read_secret(secret);
        let content = content.with_context(|| format!("cannot read the secret {}", secret.id))?;
        secrets.insert(secret.id.clone(), content);
    }
    let needed = inputs.needed();
    let host = |(name, address): &(String, _)| format!("{name}:{}", address_text(*address));
    let mut options = wire::BuildOptions {
        tags: args.tags.clone(),
        dockerfile: inputs.dockerfile,
        dockerfile_text: inputs.dockerfile_text,
        target: args.target.clone().unwrap_or_default(),
        args: args.args.iter().filter_map(|it| build_arg(it)).collect(),
        labels: args.labels.iter().cloned().collect(),
        secrets,
        logins: BTreeMap::new(),
        no_cache: args.no_cache,
        pull: args.pull,
        network: args.network.clone().unwrap_or_default(),
        platform: args.platform.clone().unwrap_or_default(),
        hosts: args.hosts.iter().map(host).collect(),
        limits: Some(limits(&args.limits)),
        squash: args.squash,
        cache_from: args.cache_from.clone(),
        cache_from_only: false,
    };
    options.logins = logins(client, &options, contexts).await?;
    let form = if args.quiet {
        ProgressArg::Quiet
    } else {
        args.progress
    };
    let _checkout = inputs.checkout;
    let contexts = contexts
        .iter()
        .map(|(name, image)| format!("{name}={image}"));
    let first = wire::BuildInput {
        options: Some(options),
        contexts: contexts.collect(),
        node_platform: node_platform.to_owned(),
        ..Default::default()
    };
    send(client, first, inputs.context, needed, form).await
}

/// Sends a build with the `needed` part of its context, and again with all of it if the daemon needs that.
async fn send(
    client: &Client,
    first: wire::BuildInput,
    context: context::Context,
    mut needed: Option<Needed>,
    form: ProgressArg,
) -> anyhow::Result<Digest> {
    loop {
        let mut progress = BuildProgress::new(form);
        let is_partial = needed.is_some();
        let (messages, unsent) = context::send(first.clone(), context.clone(), needed.take());
        let following = async {
            let responses = client.exchange(rpc::BUILD_ANYWHERE, messages).await?;
            follow(responses, &mut progress).await
        };
        let error = match following.await {
            Ok(digest) => {
                let tags = first.options.iter().flat_map(|options| &options.tags);
                let names = tags.map(|tag| format!(" {}", familiar(tag)));
                progress.line(&format!("Built {digest}{}", names.collect::<String>()));
                return Ok(digest);
            }
            Err(error) => error,
        };

        let code = error.downcast_ref::<RpcError>().map(|error| error.code);
        if !(is_partial && code == Some(Code::OutOfRange)) {
            progress.failed();
            return Err(unsent.get().map_or(error, |reason| anyhow!("{reason}")));
        }
    }
}

fn limits(args: &LimitArgs) -> wire::BuildLimits {
    wire::BuildLimits {
        memory: args.memory.unwrap_or(0),
        memory_swap: args.memory_swap.unwrap_or(0),
        cpu_shares: args.cpu_shares.unwrap_or(0),
        cpu_period: args.cpu_period.unwrap_or(0),
        cpu_quota: args.cpu_quota.unwrap_or(0),
        cpuset_cpus: args.cpuset_cpus.clone().unwrap_or_default(),
        cpuset_mems: args.cpuset_mems.clone().unwrap_or_default(),
        shm_size: args.shm_size.unwrap_or(0),
        ulimits: args.ulimits.iter().map(Into::into).collect(),
    }
}

async fn follow(
    mut responses: Responses<wire::BuildProgress>,
    progress: &mut BuildProgress,
) -> anyhow::Result<Digest> {
    loop {
        let next = responses
            .message()
            .await
            .or_else(|error| match error.code {
                // A broken connection.
                Code::Unknown | Code::Internal | Code::Cancelled => Ok(None),
                _ => Err(error),
            })?;
        let next =
            next.context("the daemon stopped during the build; finished steps stay cached")?;
        match next.event {
            Some(Event::Started(step)) => progress.started(&step),
            Some(Event::Output(output)) => progress.output(&output),
            Some(Event::Finished(step)) => progress.finished(&step),
            Some(Event::Warning(text)) => progress.line(&format!("Warning: {text}")),
            Some(Event::Image(image)) => return Ok(wire::digest(&image.digest, "digest")?),
            Some(Event::Exited(_)) | None => {}
        }
    }
}

/// A name without a value takes it from the environment, and is left out if it is not set there.
fn build_arg(text: &str) -> Option<(String, String)> {
    match text.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((text.to_owned(), std::env::var(text).ok()?)),
    }
}

fn read_secret(secret: &SecretArg) -> anyhow::Result<Vec<u8>> {
    let file =
        |path: &Path| input::file(path, BUILD_SECRETS).with_context(|| path.display().to_string());
    let variable = |name: &str| std::env::var_os(name).map(OsStringExt::into_vec);
    match (&secret.file, &secret.variable) {
        (Some(path), _) => file(path),
        (_, Some(name)) => variable(name).with_context(|| format!("{name} is not set")),
        _ => variable(&secret.id).map_or_else(|| file(Path::new(&secret.id)), Ok),
    }
}

/// Returns the logins for the registries that the Dockerfile names; all stored ones if it is in an archive.
async fn logins(
    client: &Client,
    options: &wire::BuildOptions,
    contexts: &BTreeMap<String, String>,
) -> anyhow::Result<BTreeMap<String, wire::RegistryAuth>> {
    let stored = Logins::open()?;
    let registries = match &options.dockerfile_text {
        None => stored.registries(),
        Some(text) => {
            let platform = ImagePlatform::chosen(&options.platform);
            let sources = options.cache_from.clone();
            let options = skep_builder::Options {
                platform: match platform.map_err(anyhow::Error::msg)? {
                    Some(chosen) => chosen,
                    None => node_platform(client).await?,
                },
                dockerfile: options.dockerfile.clone(),
                target: Some(options.target.clone()).filter(|it| !it.is_empty()),
                args: options.args.clone(),
                ..Default::default()
            };
            let images = skep_builder::base_images(text, &options)?;
            images
                .iter()
                .chain(&sources)
                .chain(contexts.values())
                .map(|it| split_registry(it).0.to_owned())
                .collect()
        }
    };
    let mut logins = BTreeMap::new();
    for registry in registries {
        match stored.get(&registry) {
            Ok(auth) => logins.extend(auth.map(|it| (registry, wire::RegistryAuth::from(&it)))),
            // The node may have the image, or it may be public.
            Err(error) => output::notice(&format!("Warning: no login for {registry}: {error:#}")),
        }
    }
    Ok(logins)
}

/// Runs `builder prune`, which leaves up to `--keep-storage` bytes of the most recently used cache.
async fn prune(client: &Client, args: &PruneArgs) -> anyhow::Result<()> {
    if !args.prune.confirms("build cache")? {
        return Ok(());
    }
    let mut before_ms = args.prune.filter;
    if let Some(keep) = args.keep_storage.filter(|bytes| *bytes > 0) {
        let stored = client.query(rpc::STORED).await?;
        let cutoff = skep_docker::build_cache_cutoff_ms(stored.build_cache_entries, keep);
        before_ms = Some(before_ms.map_or(cutoff, |it| it.min(cutoff)));
    }
    let reclaimed = decimal(prune_now(client, args.all, before_ms).await?);
    Ok(output::line(&format!(
        "Total reclaimed space: {reclaimed}"
    ))?)
}

/// Removes the build cache that was last used before `before_ms`, and returns the reclaimed bytes.
pub(super) async fn prune_now(
    client: &Client,
    all: bool,
    before_ms: Option<u64>,
) -> anyhow::Result<u64> {
    let request = wire::PruneBuildsRequest { all, before_ms };
    Ok(client.call(rpc::PRUNE_BUILDS, &request).await?.reclaimed)
}

/// Returns the platform of the node that builds, which over SSH may differ from the client's.
pub(super) async fn node_platform(client: &Client) -> anyhow::Result<ImagePlatform> {
    if client.ssh().is_none() {
        return Ok(ImagePlatform::default());
    }
    let machine = client.query(rpc::DESCRIBE).await?;
    Ok(ImagePlatform::of_image(&machine.arch, ""))
}
