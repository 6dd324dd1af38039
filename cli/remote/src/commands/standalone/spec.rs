//! Converts the flags of `run` and `create` into a spec.

use anyhow::{Context, ensure};
use skep_proto::spec::{ContainerSpec, Mount, MountSource, Propagation, TaskSpec};
use skep_proto::standalone::{CGROUPNS_LABEL, StandaloneOptions, StandaloneSpec, stop_timeout};

use super::args::CreateArgs;
use crate::commands::environment::{read_entries, with_value};
use crate::commands::objects::labels;
use crate::commands::service::container::fill;
use crate::commands::service::shared::{apply_container, apply_health};
use crate::output;

/// `attaches` is false if the client will not attach, and so never ends the container's input.
pub(super) fn build(mut args: CreateArgs, attaches: bool) -> anyhow::Result<StandaloneSpec> {
    ensure!(
        args.container.secret.is_empty() && args.container.config.is_empty(),
        "only services can use secrets and configs; mount a file instead"
    );
    let plugin = args
        .volume_driver
        .filter(|driver| !matches!(driver.as_str(), "" | "local"));
    let mut create_sources = Vec::new();
    for mount in &mut args.container.volume {
        resolve_relative(mount)?;
        match &mut mount.source {
            MountSource::Bind { path, .. } => create_sources.push(path.clone()),
            MountSource::Volume(volume) if plugin.is_some() => volume.driver.clone_from(&plugin),
            _ => {}
        }
    }
    let (image, command) = args.program.split_first().context("an image is required")?;
    let mut container = ContainerSpec::new(image);
    container.args = command.to_vec();
    container.env = args.env.into_iter().filter_map(with_value).collect();
    container.labels =
        labels(&[read_entries("--label-file", &args.label_file)?, args.label].concat())?;
    if let Some(mode) = args.cgroupns {
        container.labels.insert(CGROUPNS_LABEL.to_owned(), mode);
    }
    container.hostname = args.hostname;
    container.tty = args.tty;
    container.stop_signal = args.stop_signal;
    container.stop_grace = stop_timeout(args.stop_timeout);
    let resources = args.limits.change(&args.container.shared.cgroup);
    apply_container(&args.container.shared, &mut container);
    apply_health(&args.health, &mut container.health)?;
    fill(args.container, &mut container)?;
    container.mounts.extend(args.tmpfs);
    let mut task = TaskSpec::new(container);
    resources.apply(&mut task)?;
    task.log = args.log.driver(None)?;
    let mut options = StandaloneOptions {
        host_uts: args.uts.is_some(),
        domainname: args.domainname.unwrap_or_default(),
        device_rules: args.device_cgroup_rule,
        publish_all: args.publish_all,
        restart: args.restart,
        auto_remove: args.rm,
        open_stdin: args.interactive,
        stdin_once: args.interactive && attaches,
        terminal: args.tty.then(output::terminal_size),
        volumes_from: args.volumes_from,
        create_sources,
        ..StandaloneOptions::default()
    };
    for ports in args.publish {
        options.publish(ports);
    }
    args.networks.apply(&mut options)?;
    if let Some(warning) = options.discard_unusable_ports() {
        output::notice(&format!("Warning: {warning}"));
    }
    Ok(StandaloneSpec { task, options })
}

/// Turns `-v ./dir:/target` into a bind mount. No volume name starts with a dot.
fn resolve_relative(mount: &mut Mount) -> anyhow::Result<()> {
    if let MountSource::Volume(volume) = &mount.source
        && let Some(name) = volume.name.as_ref().filter(|it| it.starts_with('.'))
    {
        let path = std::fs::canonicalize(name).or_else(|_| std::path::absolute(name));
        let path = path.with_context(|| format!("--volume: cannot resolve {name}"))?;
        mount.source = MountSource::Bind {
            path: path.to_string_lossy().into_owned(),
            propagation: Propagation::default(),
            recursive: true,
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::args::StandaloneCommand;
    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(subcommand)]
        command: StandaloneCommand,
    }

    fn spec(line: &str) -> anyhow::Result<StandaloneSpec> {
        let words = shlex::split(&format!("skep run {line}")).unwrap();
        match Line::try_parse_from(words)?.command {
            StandaloneCommand::Run(args) => build(args.create, !args.detach),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn flags_have_the_meaning_of_docker_run() {
        let line = "-i -h box --add-host db:10.0.0.9 --group-add audio --entrypoint '/my tool' -m 64m -v .:/src \
                    -v data:/data --mount type=bind,src=/etc,dst=/e alpine -d --rm";
        let StandaloneSpec { task, options } = spec(line).unwrap();
        let container = task.container;
        assert_eq!(container.entrypoint, ["/my tool"]);
        assert_eq!(container.args, ["-d", "--rm"]);
        assert_eq!(container.hostname.as_deref(), Some("box"));
        assert_eq!((container.hosts.len(), container.groups.len()), (1, 1));
        assert_eq!(task.limits.memory, Some(64 << 20));
        let here = std::fs::canonicalize(".").unwrap();
        assert_eq!(options.create_sources, [here.to_str().unwrap()]);
        assert!(options.stdin_once && !options.auto_remove);
        assert!(!spec("-di alpine").unwrap().options.stdin_once);
    }

    #[test]
    fn flags_set_labels_and_volume_drivers() {
        let line =
            "--cgroupns host --security-opt apparmor:unconfined --volume-driver disk -v a:/a app";
        let container = spec(line).unwrap().task.container;
        assert_eq!(container.labels[CGROUPNS_LABEL], "host");
        assert_eq!(container.labels["skep.apparmor"], "unconfined");
        let MountSource::Volume(volume) = &container.mounts[0].source else {
            panic!("{:?}", container.mounts)
        };
        assert_eq!(volume.driver.as_deref(), Some("disk"));

        let container = spec("app --cgroupns host").unwrap().task.container;
        assert!(container.labels.is_empty());
    }

    #[test]
    fn what_is_not_built_is_refused() {
        for flag in [
            "--secret a",
            "--config a",
            "--network host --network-alias a",
            "--pid node",
            "--memory-swap 1g",
            "--network bridge --ip 10.0.0.9",
        ] {
            assert!(spec(&format!("{flag} alpine")).is_err(), "{flag}");
        }
    }
}
