//! `skep run`, `create`, `start` and `attach`.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use skep_client::{Code, rpc};
use skep_proto::wire;

use super::args::{AttachArgs, CreateArgs, RunArgs, SessionArgs, StartArgs, Stream};
use super::{ignored, spec};
use crate::commands::client::Client;
use crate::commands::exec::{self, Printer, Proxy, Session};
use crate::commands::image::args::PullArg;
use crate::commands::objects::for_each;
use crate::terminal::RawMode;
use crate::{login, output};

/// The exit code of `run` if the container did not start for a reason other than its command.
pub(crate) const NOT_STARTED: u8 = 125;

/// The streams that a client attaches to.
#[derive(Clone, Copy)]
struct Streams {
    input: bool,
    output: bool,
    errors: bool,
    tty: bool,
}

impl Streams {
    fn check(self) -> anyhow::Result<Self> {
        let fits = !(self.input && self.tty) || std::io::stdin().is_terminal();
        ensure!(
            fits,
            "the container has a TTY, but standard input is not one; omit --tty (-t) or the input"
        );
        Ok(self)
    }
}

pub(super) async fn run(client: &Client, args: RunArgs) -> anyhow::Result<ExitCode> {
    let done = create_and_start(client, args).await;
    Ok(done.unwrap_or_else(|error| {
        output::error(&error);
        ExitCode::from(NOT_STARTED)
    }))
}

async fn create_and_start(client: &Client, args: RunArgs) -> anyhow::Result<ExitCode> {
    if args.detach {
        let id = create(client, args.create, false).await?;
        output::line(&id)?;
        return Ok(start_one(client, id)
            .await?
            .map_or(ExitCode::SUCCESS, exec::failed));
    }
    let has = |stream| args.attach.is_empty() || args.attach.contains(&stream);
    let streams = Streams {
        input: args.create.interactive,
        output: has(Stream::Stdout),
        errors: has(Stream::Stderr),
        tty: args.create.tty,
    };
    let streams = streams.check()?;
    let id = create(client, args.create, true).await?;
    if !streams.output && !streams.errors {
        output::line(&id)?;
    }
    follow(client, id, streams, args.session, true).await
}

/// Creates a container, pulling its image if necessary, and returns its id.
pub(super) async fn create(
    client: &Client,
    args: CreateArgs,
    attaches: bool,
) -> anyhow::Result<String> {
    let (name, cidfile) = (args.name.clone(), args.cidfile.clone());
    let (policy, quiet) = (args.pull, args.quiet);
    let platform = args.platform.clone().unwrap_or_default();
    let spec = spec::build(args, attaches)?;
    skep_proto::validate::standalone(&spec)?;
    let cgroup = &spec.task.container.cgroup;
    ignored::warn(client, cgroup.swappiness.is_some(), cgroup.oom_kill_disable).await;
    let request = wire::CreateContainerRequest {
        name: name.unwrap_or_default().trim_start_matches('/').to_owned(),
        spec: Some((&spec).into()),
        platform,
    };
    let Some(path) = cidfile else {
        return create_from(
            client,
            request,
            &spec.task.container.image.name,
            policy,
            quiet,
        )
        .await;
    };
    let context = || format!("--cidfile: cannot write {}", path.display());
    let mut file = std::fs::File::create_new(&path).with_context(context)?;
    let id = create_from(
        client,
        request,
        &spec.task.container.image.name,
        policy,
        quiet,
    )
    .await;
    let id = id.inspect_err(|_| drop(std::fs::remove_file(&path)))?;
    file.write_all(id.as_bytes()).with_context(context)?;
    Ok(id)
}

async fn create_from(
    client: &Client,
    request: wire::CreateContainerRequest,
    image: &str,
    policy: PullArg,
    quiet: bool,
) -> anyhow::Result<String> {
    if policy != PullArg::Always {
        match client.call(rpc::CREATE_CONTAINER, &request).await {
            Err(error) if error.code == Code::NotFound && policy == PullArg::Missing => {}
            created => {
                return Ok(created?.id);
            }
        }
    }
    if !quiet {
        output::notice(&format!("Pulling {image}"));
    }
    let pull = wire::PullRequest {
        name: image.to_owned(),
        auth: login::of_image(image)?
            .as_ref()
            .map(wire::RegistryAuth::from),
        platform: request.platform.clone(),
        prefer_cluster: policy != PullArg::Always,
    };
    let mut updates = client.stream(rpc::PULL_IMAGE, &pull).await?;
    while let Some(update) = updates.message().await? {
        if let Some(pulled) = &update.image {
            crate::commands::image::pull::warn_of_fallback(pulled);
        }
    }
    Ok(client.call(rpc::CREATE_CONTAINER, &request).await?.id)
}

/// Returns why the container did not start, if it did not.
async fn start_one(
    client: &Client,
    reference: String,
) -> anyhow::Result<Option<wire::ExecFailure>> {
    let request = wire::StartContainerRequest { reference };
    Ok(client.call(rpc::START_CONTAINER, &request).await?.failure)
}

/// Attaches to a container, starts it if `starts` is set, and relays its streams until it exits.
async fn follow(
    client: &Client,
    reference: String,
    streams: Streams,
    args: SessionArgs,
    starts: bool,
) -> anyhow::Result<ExitCode> {
    let start = wire::ExecStart {
        reference: reference.clone(),
        interactive: streams.input,
        terminal: streams.tty.then(exec::terminal_size),
        ..wire::ExecStart::default()
    };
    let (sender, input) = exec::requests(start);
    let outputs = client.exchange(rpc::ATTACH, input).await?;
    let proxy = if args.sig_proxy {
        Proxy::Container
    } else {
        Proxy::Off
    };
    // Before the start, so that a signal cannot end this process and leave the container running.
    let session = Session::new(sender, args.detach_keys.0, streams.tty, proxy)?;
    if starts && let Some(failure) = start_one(client, reference).await? {
        return Ok(exec::failed(failure));
    }
    // The guard restores the terminal on every return path.
    let _raw = (streams.tty && streams.input)
        .then(RawMode::begin)
        .transpose()?;
    let printer = Printer::new(streams.output, streams.errors);
    session.run(outputs, streams.input, printer).await
}

/// Returns a container, and the streams that it offers to a client that wants its input or not.
async fn look_up(
    client: &Client,
    reference: String,
    input: bool,
) -> anyhow::Result<(wire::ContainerEntry, Streams)> {
    let request = wire::InspectContainerRequest { reference };
    let details = client.call(rpc::INSPECT_CONTAINER, &request).await?;
    let entry = details.container.unwrap_or_default();
    let options = entry.standalone.as_ref().and_then(|it| it.options.as_ref());
    let streams = Streams {
        input: input && options.is_some_and(|it| it.open_stdin),
        output: true,
        errors: true,
        tty: details
            .spec
            .and_then(|it| it.container)
            .is_some_and(|it| it.tty),
    };
    Ok((entry, streams.check()?))
}

pub(super) async fn start(client: &Client, args: StartArgs) -> anyhow::Result<ExitCode> {
    if !args.attach && !args.interactive {
        return for_each(&args.containers, |reference| async move {
            match start_one(client, reference.clone()).await? {
                Some(failure) => bail!("{reference}: {}", failure.reason),
                None => Ok(output::line(&reference)?),
            }
        })
        .await;
    }
    let [reference] = args.containers.as_slice() else {
        bail!("--attach and --interactive take one container");
    };
    let (entry, streams) = look_up(client, reference.clone(), args.interactive).await?;
    follow(client, entry.id, streams, args.session, true).await
}

pub(super) async fn attach(client: &Client, args: AttachArgs) -> anyhow::Result<ExitCode> {
    let (entry, streams) = look_up(client, args.container, !args.no_stdin).await?;
    let state = entry.state();
    ensure!(
        state == wire::ContainerState::Running,
        "cannot attach to container {}: it is {}",
        entry.name,
        crate::commands::docker::state_name(state)
    );
    follow(client, entry.id, streams, args.session, false).await
}
