//! Walks all flags to test that `service update` can change everything that `service create` can set.

use clap::{ArgAction, CommandFactory, Parser};
use skep_proto::file::FileKind;
use skep_proto::ids::{ConfigId, NetworkId, SecretId};
use skep_proto::option;
use skep_proto::spec::{IoControl, NetworkUse, ServiceSpec};

use super::args::{CreateArgs, ServiceCommand, UpdateArgs};
use super::change::{Networks, changed};
use super::create;
use super::files::{self, Files};
use super::networks::NetworkNames;
use super::options::typed;
use crate::args::read::NetworkArg;
use crate::args::read::container::command;
use crate::args::read::file::FileOptions;
use crate::commands::grammar::{CommandLine, RootCommand};

/// What create has and update has not, and why.
const NOT_IN_UPDATE: &[(&str, &str)] = &[
    ("name", "a service keeps its name: others reach it by that"),
    (
        "mode",
        "a service keeps its mode: refused with that sentence",
    ),
    (
        "env-file",
        "as in Docker: variables change one by one, by --env-add",
    ),
    (
        "volume",
        "a short form of --mount, which --mount-add changes",
    ),
];
/// Options of the command and not of the service.
const OF_THE_COMMAND: &[&str] = &[
    "detach",
    "quiet",
    "timeout",
    "format",
    "reason",
    "with-registry-auth",
    "no-resolve-image",
];
/// For each option of create: what is typed there, what of update makes the same of a service without, and what takes
/// that back, if anything does.
const SAME: &str = r#"
--replicas=4 => --replicas=4 => --replicas=1
--mode=replicated-job --replicas=4 --max-concurrent=2 => --max-concurrent=2 => --max-concurrent=0
--placement-pref=spread=node.id => --placement-pref-add=spread=node.id => --placement-pref-rm=spread=node.id
--replicas-max-per-node=2 => --replicas-max-per-node=2 => --replicas-max-per-node=0
--generic-resource=gpu=2 => --generic-resource-add=gpu=2 => --generic-resource-rm=gpu
--lost-after=20s => --lost-after=20s => --lost-after=0s
--on-partition=stop => --on-partition=stop => --on-partition=keep
--autoscale=min=1,max=3,cpu=50 => --autoscale=min=1,max=3,cpu=50 => --autoscale=off
--endpoint-mode=dnsrr => --endpoint-mode=dnsrr => --endpoint-mode=vip
--env=A=1 => --env-add=A=1 => --env-rm=A
--label=a=1 => --label-add=a=1 => --label-rm=a
--container-label=a=1 => --container-label-add=a=1 => --container-label-rm=a
--hostname=h => --hostname=h => --hostname=
--publish=8080:80 => --publish-add=8080:80 => --publish-rm=80
--network=name=back,alias=db => --network-add=name=back,alias=db => --network-rm=back
--constraint=node.role==worker => --constraint-add=node.role==worker => --constraint-rm=node.role==worker
--limit-cpu=1.5 => --limit-cpu=1.5 => --limit-cpu=0
--limit-memory=64m => --limit-memory=64m => --limit-memory=0
--limit-pids=9 => --limit-pids=9 => --limit-pids=0
--reserve-cpu=1.5 => --reserve-cpu=1.5 => --reserve-cpu=0
--reserve-memory=64m => --reserve-memory=64m => --reserve-memory=0
--restart-condition=on-failure => --restart-condition=on-failure => --restart-condition=any
--restart-delay=9s => --restart-delay=9s => --restart-delay=5s
--restart-max-attempts=3 => --restart-max-attempts=3 => --restart-max-attempts=0
--restart-window=9s => --restart-window=9s => --restart-window=0s
--stop-signal=SIGQUIT => --stop-signal=SIGQUIT => --stop-signal=
--stop-grace-period=9s => --stop-grace-period=9s => --stop-grace-period=10s
--pull=always => --pull=always => --pull=missing
"--entrypoint=sh -c 'a b'" => "--entrypoint=sh -c 'a b'" => --entrypoint=
--user=web:www => --user=web:www => --user=
--group=log => --group-add=log => --group-rm=log
--workdir=/srv => --workdir=/srv => --workdir=
--read-only => --read-only => --read-only=false
--init => --init => --init=false
--tty => --tty => --tty=false
--host=db:10.0.0.9 => --host-add=db:10.0.0.9 => --host-rm=db
--dns=10.0.0.9 => --dns-add=10.0.0.9 => --dns-rm=10.0.0.9
--dns-search=corp => --dns-search-add=corp => --dns-search-rm=corp
--dns-option=ndots:2 => --dns-option-add=ndots:2 => --dns-option-rm=ndots:2
--ulimit=nofile=9:10 => --ulimit-add=nofile=9:10 => --ulimit-rm=nofile
--sysctl=net.core.somaxconn=9 => --sysctl-add=net.core.somaxconn=9 => --sysctl-rm=net.core.somaxconn
--cap-add=NET_ADMIN => --cap-add=NET_ADMIN =>
--cap-drop=CHOWN => --cap-drop=CHOWN =>
--privileged => --privileged => --privileged=false
--security-opt=no-new-privileges => --security-opt=no-new-privileges => --security-opt=no-new-privileges=false
--security-opt=seccomp=unconfined => --security-opt=seccomp=unconfined => --security-opt=seccomp=builtin
--device=/dev/fuse:/dev/x:r => --device-add=/dev/fuse:/dev/x:r => --device-rm=/dev/x
--oom-score-adj=9 => --oom-score-adj=9 => --oom-score-adj=0
--shm-size=1m => --shm-size=1m => --shm-size=0
--cpu-shares=512 => --cpu-shares=512 => --cpu-shares=0
--cpu-period=50000 => --cpu-period=50000 => --cpu-period=0
--cpu-quota=25000 => --cpu-quota=25000 => --cpu-quota=-1
--cpuset-cpus=0-1 => --cpuset-cpus=0-1 => --cpuset-cpus=
--cpuset-mems=0 => --cpuset-mems=0 => --cpuset-mems=
--memory-swap=-1 => --memory-swap=-1 => --memory-swap=0
--memory-swappiness=0 => --memory-swappiness=0 => --memory-swappiness=-1
--blkio-weight=300 => --blkio-weight=300 => --blkio-weight=0
--blkio-weight-device=/dev/a:b:300 => --blkio-weight-device=/dev/a:b:300 => --blkio-weight-device=/dev/a:b:0
--device-read-bps=/dev/a:1m => --device-read-bps=/dev/a:1m => --device-read-bps=/dev/a:0
--device-write-bps=/dev/a:1m => --device-write-bps=/dev/a:1m => --device-write-bps=/dev/a:0
--device-read-iops=/dev/a:9 => --device-read-iops=/dev/a:9 => --device-read-iops=/dev/a:0
--device-write-iops=/dev/a:9 => --device-write-iops=/dev/a:9 => --device-write-iops=/dev/a:0
--pid=host => --pid=host => --pid=private
--ipc=shareable => --ipc=shareable => --ipc=private
--userns=remap => --userns=remap => --userns=
--oom-kill-disable => --oom-kill-disable => --oom-kill-disable=false
--mount=type=tmpfs,target=/t => --mount-add=type=tmpfs,target=/t => --mount-rm=/t
--secret=source=key,target=/key => --secret-add=source=key,target=/key => --secret-rm=key
--config=source=ini,target=/ini => --config-add=source=ini,target=/ini => --config-rm=ini
--health-cmd=true => --health-cmd=true => --health-cmd=
--health-interval=9s => --health-interval=9s => --health-interval=0s
--health-timeout=9s => --health-timeout=9s => --health-timeout=0s
--health-retries=9 => --health-retries=9 => --health-retries=0
--health-start-period=9s => --health-start-period=9s => --health-start-period=0s
--health-start-interval=9s => --health-start-interval=9s => --health-start-interval=0s
--no-healthcheck => --no-healthcheck => --health-cmd=
--log-driver=local => --log-driver=local => --log-driver=
--log-opt=max-size=1m => --log-opt=max-size=1m => --log-driver=
--update-parallelism=3 => --update-parallelism=3 => --update-parallelism=1
--update-delay=3s => --update-delay=3s => --update-delay=0s
--update-failure-action=rollback => --update-failure-action=rollback => --update-failure-action=auto
--update-monitor=3s => --update-monitor=3s => --update-monitor=5s
--update-max-failure-ratio=0.5 => --update-max-failure-ratio=0.5 => --update-max-failure-ratio=0
--update-order=start-first => --update-order=start-first => --update-order=stop-first
--update-progress-deadline=3s => --update-progress-deadline=3s => --update-progress-deadline=0s
--rollback-parallelism=3 => --rollback-parallelism=3 => --rollback-parallelism=1
--rollback-delay=3s => --rollback-delay=3s => --rollback-delay=0s
--rollback-failure-action=continue => --rollback-failure-action=continue => --rollback-failure-action=pause
--rollback-monitor=3s => --rollback-monitor=3s => --rollback-monitor=5s
--rollback-max-failure-ratio=0.5 => --rollback-max-failure-ratio=0.5 => --rollback-max-failure-ratio=0
--rollback-order=start-first => --rollback-order=start-first => --rollback-order=stop-first
--rollback-progress-deadline=3s => --rollback-progress-deadline=3s => --rollback-progress-deadline=0s
"#;

struct Row {
    create: Vec<String>,
    update: Vec<String>,
    back: Vec<String>,
}

fn rows() -> impl Iterator<Item = Row> {
    SAME.trim().lines().map(|line| {
        let mut parts = line.split("=>").map(|part| command(part).unwrap().0);
        let mut next = || parts.next().unwrap();
        Row {
            create: next(),
            update: next(),
            back: next(),
        }
    })
}

/// `env` of `--env=A=1`.
fn option_of(word: &str) -> &str {
    word.trim_start_matches('-').split('=').next().unwrap()
}

fn grammar(verb: &str) -> clap::Command {
    let cli = CommandLine::command();
    let service = cli.find_subcommand("service").unwrap();
    service.find_subcommand(verb).unwrap().clone()
}

/// The flags of a command, without the service options, which both commands generate from one table.
fn options(verb: &str) -> Vec<(String, ArgAction)> {
    let grammar = grammar(verb);
    let shown = grammar.get_arguments().filter(|arg| {
        !arg.is_hide_set()
            || arg
                .get_long()
                .is_some_and(super::args::headings::follows_a_rule)
    });
    let named =
        shown.filter_map(|arg| Some((arg.get_long()?.to_owned(), arg.get_action().clone())));
    let is_generated = |name: &str| option::ALL.iter().any(|option| option.flag == name);
    named
        .filter(|(name, _)| name != "help" && !is_generated(name))
        .collect()
}

fn created(words: &[String]) -> ServiceSpec {
    let mut line = command("skep service create --name=web").unwrap().0;
    line.extend(words.iter().cloned());
    line.push("app".to_owned());
    made(line)
}

fn made(line: Vec<String>) -> ServiceSpec {
    let RootCommand::Service(ServiceCommand::Create(args)) =
        CommandLine::try_parse_from(line).unwrap().command
    else {
        panic!("another command")
    };
    let args: CreateArgs = *args;
    let (networks, files) = (
        networks(&args.network),
        file_options(&args.container.secret, &args.container.config),
    );
    create::build_spec(args, networks, files).unwrap()
}

fn updated(spec: &ServiceSpec, words: &[String]) -> ServiceSpec {
    let mut line = command("skep service update web").unwrap().0;
    line.extend(words.iter().cloned());
    let RootCommand::Service(ServiceCommand::Update(args)) =
        CommandLine::try_parse_from(line).unwrap().command
    else {
        panic!("another command")
    };
    let args: UpdateArgs = *args;
    let found = Networks {
        add: networks(&args.network_add),
        remove: args.network_rm.iter().map(|_| NetworkId::new(1)).collect(),
    };
    let mut new = changed(spec, &args, found).unwrap();
    let added = file_options(&args.container.secret_add, &args.container.config_add);
    files::change(&mut new.task.container, &args.container, added);
    new
}

/// As if each name were of the first network.
fn networks(named: &[NetworkArg]) -> Vec<NetworkUse> {
    let used = |it: &NetworkArg| NetworkUse {
        network: NetworkId::new(1),
        aliases: it.aliases.clone(),
    };
    named.iter().map(used).collect()
}

/// As if each name were of the first secret and config.
fn file_options(secrets: &[FileOptions], configs: &[FileOptions]) -> Files {
    let secret = |options| files::used(FileKind::Secret, SecretId::new(1), options);
    let config = |options| files::used(FileKind::Config, ConfigId::new(1), options);
    Files {
        secrets: secrets.iter().map(secret).collect(),
        configs: configs.iter().map(config).collect(),
    }
}

#[test]
fn update_has_a_counterpart_of_each_option_of_create() {
    let there: Vec<String> = options("update")
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    let has = |name: &str| there.iter().any(|it| it == name);
    for (name, action) in options("create") {
        if let Some((_, why)) = NOT_IN_UPDATE.iter().find(|(excepted, _)| *excepted == name) {
            assert!(!has(&name), "--{name} is an exception no longer: {why}");
            continue;
        }
        // Lists that are set one name at a time, or replaced whole, keep their names.
        let kept = ["cap-add", "cap-drop", "security-opt", "log-opt"].contains(&&*name)
            || IoControl::ALL.iter().any(|it| option_of(it.flag()) == name);
        let lists = matches!(action, ArgAction::Append) && !kept;
        let wanted = match lists {
            true => vec![format!("{name}-add"), format!("{name}-rm")],
            false => vec![name],
        };
        for name in wanted {
            assert!(has(&name), "service update has no --{name}");
        }
    }
}

#[test]
fn each_option_of_create_is_changed_and_changed_back_by_update() {
    for (name, _) in options("create") {
        let excepted = NOT_IN_UPDATE.iter().any(|(it, _)| *it == name);
        let tried = rows().any(|row| row.create.iter().any(|word| option_of(word) == name));
        let known = excepted || OF_THE_COMMAND.contains(&&*name);
        assert!(known || tried, "--{name} is not in the table");
    }
    for Row {
        create,
        update,
        back,
    } in rows()
    {
        // What update cannot set, or is not about, is there before.
        let about = |word: &&String| option_of(word) == option_of(&create[create.len() - 1]);
        let others: Vec<String> = create.iter().filter(|word| !about(word)).cloned().collect();
        let (base, wanted) = (created(&others), created(&create));
        let new = updated(&base, &update);
        assert_eq!(new, wanted, "{update:?}");
        assert_ne!(new, base, "{update:?} changes nothing");
        if !back.is_empty() {
            assert_eq!(updated(&new, &back), base, "{back:?}");
        }
    }
}

#[test]
fn displayed_options_recreate_the_service() {
    for Row { create, .. } in rows() {
        let spec = created(&create);
        let shown = typed(&spec, &NetworkNames::default()).into_iter();
        let options = shown.filter(|(name, _)| name != "image");
        let words = options.map(|(name, value)| match value.as_str() {
            "" => format!("--{name}"),
            value => format!("--{name}={value}"),
        });
        let words: Vec<String> = words.collect();
        assert_eq!(created(&words), spec, "{words:?}");
    }
}

#[test]
fn removing_an_absent_item_changes_nothing() {
    for row in rows() {
        let base = created(&row.create[..row.create.len() - 1]);
        assert_eq!(updated(&base, &row.back), base, "{:?}", row.back);
    }
}

#[test]
fn a_health_check_is_disabled_and_any_of_its_options_enables_it() {
    let words = |line: &str| command(line).unwrap().0;
    let checked = created(&words("--health-cmd=true --health-retries=9"));
    let off = updated(&checked, &words("--no-healthcheck"));
    assert_eq!(off, created(&words("--no-healthcheck")));
    let on = updated(&off, &words("--health-retries=4"));
    assert_eq!(on, created(&words("--health-retries=4")));
    let line = words("skep service update web --no-healthcheck --health-retries=4");
    assert!(CommandLine::try_parse_from(line).is_err());
}

#[test]
fn arguments_after_the_image_go_to_the_program() {
    let line = "skep service create --name=bus nats:2 -p 5222 --name n1 --user=root -- -d";
    let spec = made(command(line).unwrap().0);
    assert_eq!((&*spec.name, spec.ports.len()), ("bus", 0));
    let container = &spec.task.container;
    assert_eq!((&*container.image.name, &container.user), ("nats:2", &None));
    let program = ["-p", "5222", "--name", "n1", "--user=root", "--", "-d"];
    assert_eq!(container.args, program);
    let unknown = command("skep service create --nmae=bus nats:2").unwrap().0;
    assert!(CommandLine::try_parse_from(unknown).is_err());
}

#[test]
fn a_mode_change_is_parsed_but_refused() {
    let words = |line: &str| command(line).unwrap().0;
    let base = created(&words("--replicas=4"));
    assert_eq!(updated(&base, &words("--mode=replicated")), base);
    let other = updated(&base, &words("--mode=global"));
    assert_ne!(base.mode, other.mode);
}

#[test]
fn each_rm_option_takes_what_its_add_option_takes() {
    let plain = created(&[]);
    let mut checked = 0;
    for add in SAME
        .split_whitespace()
        .filter(|it| option_of(it).ends_with("-add"))
    {
        let remove = add.replacen("-add=", "-rm=", 1);
        if options("update")
            .iter()
            .any(|(it, _)| it == option_of(&remove))
        {
            let with = updated(&plain, &[add.to_owned()]);
            assert_ne!(with, plain, "{add}");
            assert_eq!(
                updated(&with, std::slice::from_ref(&remove)),
                plain,
                "{remove}"
            );
            checked += 1;
        }
    }
    assert!(checked >= 19, "only {checked} options were checked");
}

#[test]
fn a_rollback_refuses_options_that_it_would_drop() {
    let parse = |word: &str| {
        CommandLine::try_parse_from(["skep", "service", "update", "web", "--rollback", word])
    };
    let changes = SAME.lines().filter_map(|line| line.split(" => ").nth(1));
    let changes: Vec<String> = changes.map(|it| command(it).unwrap().0.remove(0)).collect();
    let changes = changes.iter().map(String::as_str);
    for word in changes.chain([
        "--image=web:2",
        "--force",
        "--with-registry-auth",
        "--canary=1",
    ]) {
        let error = parse(word).expect_err(word);
        assert_eq!(
            error.kind(),
            clap::error::ErrorKind::ArgumentConflict,
            "{word}"
        );
    }
    for word in [
        "-d",
        "-q",
        "--plan",
        "--reason=why",
        "--timeout=1s",
        "--output=json",
    ] {
        parse(word).unwrap();
    }
}

#[test]
fn service_options_and_profiles_become_labels() {
    let words = |line: &str| command(line).unwrap().0;
    let spec = created(&words(
        "--on-volume-loss wait --priority -1 --affinity with=a --affinity away=b --security-opt apparmor=own",
    ));
    assert_eq!(spec.labels["skep.on-volume-loss"], "wait");
    assert_eq!(spec.labels["skep.priority"], "-1");
    assert_eq!(spec.labels["skep.affinity"], "with=a;away=b");
    assert_eq!(spec.task.container.labels["skep.apparmor"], "own");

    let spec = updated(
        &spec,
        &words("--on-volume-loss auto --priority 2 --security-opt apparmor="),
    );
    assert!(!spec.labels.contains_key("skep.on-volume-loss"));
    assert_eq!(spec.labels["skep.priority"], "2");
    assert_eq!(spec.labels["skep.affinity"], "with=a;away=b");
    assert!(spec.task.container.labels.is_empty());
}
