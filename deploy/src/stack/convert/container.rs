//! Converts a service's container settings. Pure.

use std::net::IpAddr;

use skep_proto::image::ImageRef;
use skep_proto::log::LogConfig;
use skep_proto::spec::{
    ContainerSpec, Device, DnsConfig, HealthCheck, HealthTest, Hook, LogDriver, Platform,
    Privileges, PullPolicy, STOP_GRACE, Ulimit, host,
};
use skep_proto::unit;

use super::fields::Fields;
use super::security::{self, GRANTED};
use super::{Names, isolation, mounts};
use crate::stack::desired::NAMESPACE;
use crate::stack::location::{ComposeError, nearest};

/// The architectures that `platform` may name without a system.
const ARCHITECTURES: [&str; 9] = [
    "amd64", "x86_64", "arm64", "aarch64", "arm", "386", "ppc64le", "s390x", "riscv64",
];

/// The resource limits that Linux supports.
const ULIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// Returns the container spec.
pub fn container(fields: &Fields<'_>, names: &Names<'_>) -> Result<ContainerSpec, ComposeError> {
    let mut labels = fields.table("labels")?;
    labels.insert(NAMESPACE.into(), names.stack.to_owned());
    let environment = fields.table("environment")?.into_iter();
    let (entrypoint, args) = command(fields)?;
    let mut spec = ContainerSpec {
        image: image(fields)?,
        pull: pull_policy(fields)?,
        entrypoint,
        args,
        env: environment
            .map(|(name, value)| format!("{name}={value}"))
            .collect(),
        labels,
        hostname: fields.owned("hostname")?,
        user: fields.owned("user")?,
        groups: fields.each("group_add", |group| Ok(group.to_owned()))?,
        workdir: fields.container_path("working_dir")?,
        tty: fields.flag("tty")?,
        read_only: fields.flag("read_only")?,
        init: fields.flag("init")?,
        stop_signal: fields.read("stop_signal", unit::signal)?,
        stop_grace: fields.duration("stop_grace_period")?.unwrap_or(STOP_GRACE),
        health: health(fields)?,
        mounts: mounts::all(fields, names)?,
        secrets: Vec::new(),
        configs: Vec::new(),
        hosts: hosts(fields)?,
        dns: DnsConfig {
            servers: fields.each("dns", address)?,
            search: fields.each("dns_search", |domain| Ok(domain.to_owned()))?,
            options: fields.each("dns_opt", |option| Ok(option.to_owned()))?,
        },
        privileges: privileges(fields)?,
        sysctls: fields.table("sysctls")?,
        ulimits: ulimits(fields)?,
        oom_score_adj: score(fields)?,
        shm_size: fields.bytes("shm_size")?.filter(|bytes| *bytes > 0),
        cgroup: isolation::cgroup(fields)?,
        namespaces: isolation::namespaces(fields)?,
        post_start: hooks(fields, "post_start")?,
        pre_stop: hooks(fields, "pre_stop")?,
    };
    security::apply(fields, names, &mut spec)?;
    Ok(spec)
}

/// Returns the entrypoint and its arguments. A spec cannot clear the image's entrypoint, but the same program runs if
/// the command takes its place.
fn command(fields: &Fields<'_>) -> Result<(Vec<String>, Vec<String>), ComposeError> {
    let (entrypoint, args) = (fields.words("entrypoint")?, fields.words("command")?);
    match &entrypoint[..] {
        [only] if only.is_empty() => {}
        [] if fields.get("entrypoint").is_some() && args.is_empty() => {
            fields.warn("entrypoint", "without a command, the image's entrypoint is kept, as in docker stack; Compose would clear it");
        }
        [] if fields.get("entrypoint").is_some() => {
            fields.warn(
                "entrypoint",
                "the image's entrypoint is cleared, as in Compose; docker stack would keep it",
            );
        }
        _ => return Ok((entrypoint, args)),
    }
    if args.is_empty() && !entrypoint.is_empty() {
        return Err(fields.wrong_at(
            "entrypoint",
            "it is cleared, so the service needs a command",
        ));
    }
    Ok((args, Vec::new()))
}

fn hooks(fields: &Fields<'_>, key: &str) -> Result<Vec<Hook>, ComposeError> {
    let mut hooks = Vec::new();
    for hook in fields.items(key)? {
        let environment = hook.table("environment")?.into_iter();
        hooks.push(Hook {
            command: hook.words("command")?,
            env: environment
                .map(|(name, value)| format!("{name}={value}"))
                .collect(),
            user: hook.owned("user")?,
            workdir: hook.container_path("working_dir")?,
            privileged: hook.flag("privileged")?,
        });
    }
    Ok(hooks)
}

fn pull_policy(fields: &Fields<'_>) -> Result<PullPolicy, ComposeError> {
    let text = fields.text("pull_policy")?.unwrap_or_default();
    if matches!(text, "build" | "daily" | "weekly" | "refresh") || text.starts_with("every_") {
        fields.warn(
            "pull_policy",
            format!(
                "\"{text}\" is ignored: each deploy resolves the tag, and nodes pull what they lack"
            ),
        );
        return Ok(PullPolicy::Missing);
    }
    let pulls = [
        ("missing", PullPolicy::Missing),
        ("if_not_present", PullPolicy::Missing),
        ("always", PullPolicy::Always),
        ("never", PullPolicy::Never),
    ];
    Ok(fields.word("pull_policy", &pulls)?.unwrap_or_default())
}

fn image(fields: &Fields<'_>) -> Result<ImageRef, ComposeError> {
    let Some(text) = fields.text("image")? else {
        return Err(fields.wrong(
            "image is missing; name one, or add a build section and use: skep stack deploy --build",
        ));
    };
    if text.contains(char::is_whitespace) {
        return Err(fields.wrong_at("image", format!("\"{text}\" is not the name of an image")));
    }
    match text.split_once('@') {
        None => Ok(ImageRef {
            name: text.to_owned(),
            digest: None,
        }),
        Some((name, digest)) => {
            let digest = digest.parse();
            Ok(ImageRef {
                name: name.to_owned(),
                digest: Some(digest.map_err(|error| fields.wrong_at("image", error))?),
            })
        }
    }
}

fn score(fields: &Fields<'_>) -> Result<i32, ComposeError> {
    let score = fields.number("oom_score_adj")?.unwrap_or(0);
    if (-1000..=1000).contains(&score) {
        return Ok(score);
    }
    Err(fields.wrong_at(
        "oom_score_adj",
        format!("{score} is outside the range -1000 to 1000"),
    ))
}

fn health(fields: &Fields<'_>) -> Result<Option<HealthCheck>, ComposeError> {
    let Some(check) = fields.below("healthcheck")? else {
        return Ok(None);
    };
    let words = check.words("test")?;
    let test = match words.split_first() {
        None => None,
        Some((first, rest)) => Some(match (first.as_str(), rest) {
            ("NONE", _) => HealthTest::None,
            ("CMD", [_, ..]) => HealthTest::Command(rest.to_vec()),
            ("CMD-SHELL", [line]) if !line.trim().is_empty() => HealthTest::Shell(line.clone()),
            ("CMD-SHELL", [_, more @ ..]) => {
                if !more.is_empty() {
                    check.warn("test", "as in Docker, only the first string after CMD-SHELL is the command line; the others are its $0, $1 and so on");
                }
                let shell = ["/bin/sh", "-c"].map(str::to_owned);
                HealthTest::Command([&shell, rest].concat())
            }
            ("CMD" | "CMD-SHELL", _) => {
                return Err(check.wrong_at(
                    "test",
                    "expected CMD before a program, or CMD-SHELL before a command line",
                ));
            }
            _ => {
                return Err(check.wrong_at("test", "a list must begin with NONE, CMD or CMD-SHELL"));
            }
        }),
    };
    // As in Docker, zero means the default.
    let time = |key| Ok::<_, ComposeError>(check.duration(key)?.filter(|time| !time.is_zero()));
    let found = HealthCheck {
        test,
        interval: time("interval")?,
        timeout: time("timeout")?,
        retries: check.number("retries")?.filter(|retries| *retries > 0),
        start_period: check.duration("start_period")?,
        start_interval: time("start_interval")?,
    };
    if check.flag("disable")? || found.test == Some(HealthTest::None) {
        if !matches!(found.test, None | Some(HealthTest::None)) {
            check.warn(
                "disable",
                "the health check is disabled, so its test is ignored",
            );
        }
        return Ok(Some(HealthCheck {
            test: Some(HealthTest::None),
            ..HealthCheck::default()
        }));
    }
    Ok(Some(found))
}

fn address(text: &str) -> Result<IpAddr, String> {
    text.parse()
        .map_err(|_| format!("\"{text}\" is not an address such as 10.0.0.1"))
}

fn hosts(fields: &Fields<'_>) -> Result<Vec<(String, IpAddr)>, ComposeError> {
    let mut found = Vec::new();
    let Some(hosts) = fields.below("extra_hosts")? else {
        return Ok(found);
    };
    let names = fields.get("extra_hosts").and_then(|node| node.as_map());
    for name in names.into_iter().flat_map(|map| map.keys()) {
        for address in hosts.each(name, |text| {
            host::parse_address(text).map_or_else(|| address(text), Ok)
        })? {
            found.push((name.clone(), address));
        }
    }
    Ok(found)
}

fn privileges(fields: &Fields<'_>) -> Result<Privileges, ComposeError> {
    let mut found = Privileges {
        cap_add: fields.each("cap_add", capability)?,
        cap_drop: fields.each("cap_drop", capability)?,
        privileged: fields.flag("privileged")?,
        ..Privileges::default()
    };
    for item in fields.items("devices")? {
        let source = item.needed("source")?;
        let permissions = item.text("permissions")?.unwrap_or("rwm");
        let known = |c: char| matches!(c, 'r' | 'w' | 'm');
        if permissions.is_empty() || !permissions.chars().all(known) {
            let reason = format!("permissions \"{permissions}\" must consist of r, w and m");
            return Err(item.wrong(reason));
        }
        found.devices.push(Device {
            source: source.to_owned(),
            target: item.text("target")?.unwrap_or(source).to_owned(),
            permissions: permissions.to_owned(),
        });
    }
    for (key, set) in [
        ("privileged", found.privileged),
        ("devices", !found.devices.is_empty()),
    ] {
        if set {
            fields.warn(key, format!("it {GRANTED}"));
        }
    }
    Ok(found)
}

/// Normalizes a capability to upper case without `CAP_`.
fn capability(text: &str) -> Result<String, String> {
    let upper = text.to_ascii_uppercase();
    let name = upper.trim_prefix("CAP_");
    let good = |c: char| c.is_ascii_uppercase() || c == '_';
    if name.is_empty() || !name.chars().all(good) {
        return Err(format!("\"{text}\" is not a capability such as NET_ADMIN"));
    }
    Ok(name.to_owned())
}

fn ulimits(fields: &Fields<'_>) -> Result<Vec<Ulimit>, ComposeError> {
    let mut found = Vec::new();
    for (name, item) in fields.named("ulimits")? {
        if !ULIMITS.contains(&name) {
            let near = nearest(name, ULIMITS);
            return Err(item.wrong(format!("unknown ulimit{near}")));
        }
        let soft: Option<i64> = item.number("soft")?;
        let hard: Option<i64> = item.number("hard")?;
        let (Some(soft), Some(hard)) = (soft, hard) else {
            return Err(item.wrong("both soft and hard are required"));
        };
        if hard >= 0 && (soft > hard || soft < 0) {
            return Err(item.wrong(format!("soft {soft} is more than hard {hard}")));
        }
        found.push(Ulimit {
            name: name.to_owned(),
            soft,
            hard,
        });
    }
    Ok(found)
}

/// Returns the log driver.
pub fn log(fields: &Fields<'_>) -> Result<Option<LogDriver>, ComposeError> {
    let Some(logging) = fields.below("logging")? else {
        return Ok(None);
    };
    let options = logging.table("options")?;
    let name = match logging.owned("driver")? {
        Some(name) => name,
        None if options.is_empty() => return Ok(None),
        // As in Docker, options without a driver apply to Docker's default driver.
        None => "json-file".to_owned(),
    };
    let driver = LogDriver { name, options };
    let config = LogConfig::of(Some(&driver)).map_err(|reason| logging.wrong(reason))?;
    for warning in config.warnings {
        logging.warn("options", warning);
    }
    Ok(Some(driver))
}

/// Returns the required platform, given as `OS[/ARCH[/VARIANT]]` or `ARCH`.
pub fn platform(fields: &Fields<'_>) -> Result<Vec<Platform>, ComposeError> {
    let Some(text) = fields.text("platform")? else {
        return Ok(Vec::new());
    };
    let lower = text.to_ascii_lowercase();
    let mut parts = lower.split('/');
    let (os, arch) = match (parts.next(), parts.next()) {
        (Some(os @ ("linux" | "windows")), None) => (os, ""),
        (Some(arch), None) if ARCHITECTURES.contains(&arch) => ("linux", arch),
        (Some(os), Some(arch)) if !os.is_empty() && !arch.is_empty() => (os, arch),
        _ => {
            return Err(fields.wrong_at(
                "platform",
                format!("\"{text}\" is not OS[/ARCH] such as linux/amd64"),
            ));
        }
    };
    Ok(vec![Platform {
        os: os.to_owned(),
        arch: arch.to_owned(),
    }])
}
