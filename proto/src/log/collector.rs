//! The options of the log drivers that send to a collector: `syslog`, `journald`, `gelf` and `fluentd`. Pure.

use std::net::Ipv6Addr;
use std::time::Duration;

use super::Options;
use crate::unit;

/// The syslog facilities by number; 12 to 15 have no name in Docker.
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv",
    "ftp", "", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6",
    "local7",
];
const DAEMON_FACILITY: u8 = 3;
const RETRY: Duration = Duration::from_secs(1);
/// Keeps a delay of zero from becoming a busy loop.
const MIN_RETRY: Duration = Duration::from_millis(100);
const NO_LIMIT: &str = "delivery is retried for as long as the container exists";

/// Where and how the lines of a log are sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Collector {
    /// Its address, as seen from the node.
    pub address: Address,
    /// The format of messages.
    pub format: Format,
    /// The delay after a failed delivery.
    pub retry: Duration,
}

/// The address of a collector. A host is `NAME:PORT`, with an IPv6 address in brackets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address {
    /// A UDP port.
    Udp(String),
    /// A TCP port.
    Tcp(String),
    /// A TCP port with TLS.
    Tls(String, Tls),
    /// The path of a stream or datagram socket.
    Unix(String),
}

/// TLS settings. The paths are those of PEM files on the node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tls {
    /// The trusted CAs; the default is the system's.
    pub ca: Option<String>,
    /// The client certificate and its key.
    pub identity: Option<(String, String)>,
    /// Accepts any server certificate.
    pub skip_verify: bool,
}

/// The format of messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Syslog.
    Syslog {
        /// The facility, from 0 to 23.
        facility: u8,
        /// The header.
        format: SyslogFormat,
    },
    /// The native protocol of systemd's journal.
    Journald,
    /// The Graylog Extended Log Format.
    Gelf {
        /// How datagrams are compressed.
        compression: Compression,
        /// From 0 to 9.
        level: u32,
    },
    /// Fluentd's forward protocol.
    Fluentd {
        /// Times have nanoseconds.
        sub_second: bool,
        /// The collector confirms what it has received.
        ack: bool,
    },
}

/// The header of a syslog message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyslogFormat {
    /// As syslog(3) writes it, without a host name; the default.
    Local,
    /// RFC 3164.
    Rfc3164,
    /// RFC 5424, with whole seconds.
    Rfc5424,
    /// RFC 5424, with microseconds.
    Rfc5424Micro,
}

/// The compression of a GELF datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    /// The default.
    Gzip,
    /// zlib.
    Zlib,
    /// None.
    None,
}

impl Collector {
    pub(super) fn of(driver: &str, options: &mut Options<'_>) -> Result<Self, String> {
        match driver {
            "syslog" => syslog(options),
            "gelf" => gelf(options),
            "fluentd" => fluentd(options),
            "journald" => Ok(Self {
                address: Address::Unix("/run/systemd/journal/socket".to_owned()),
                format: Format::Journald,
                retry: RETRY,
            }),
            other => Err(format!(
                "log driver \"{other}\" is not supported; use json-file, local, syslog, journald, gelf, fluentd or none"
            )),
        }
    }
}

fn syslog(options: &mut Options<'_>) -> Result<Collector, String> {
    let ca = options.text("syslog-tls-ca-cert").map(str::to_owned);
    let identity = match (
        options.text("syslog-tls-cert"),
        options.text("syslog-tls-key"),
    ) {
        (Some(cert), Some(key)) => Some((cert.to_owned(), key.to_owned())),
        (None, None) => None,
        _ => {
            return Err(
                "the log options syslog-tls-cert and syslog-tls-key need each other".into(),
            );
        }
    };
    let tls = Tls {
        ca,
        identity,
        skip_verify: options.flag("syslog-tls-skip-verify")?,
    };
    let address = options.read("syslog-address", "udp://10.0.0.9:514", |text| {
        let host = |rest| host(rest, Some(514));
        match text.split_once("://")? {
            ("udp", rest) => host(rest).map(Address::Udp),
            ("tcp", rest) => host(rest).map(Address::Tcp),
            ("tcp+tls", rest) => Some(Address::Tls(host(rest)?, tls.clone())),
            ("unix" | "unixgram", path) => socket(path),
            _ => None,
        }
    })?;
    let facility = options.read("syslog-facility", "local0", |text| {
        let named = FACILITIES.iter().position(|name| *name == text);
        let number = named.or_else(|| text.parse().ok());
        u8::try_from(number.filter(|number| *number < FACILITIES.len())?).ok()
    })?;
    let formats = [
        ("rfc3164", SyslogFormat::Rfc3164),
        ("rfc5424", SyslogFormat::Rfc5424),
        ("rfc5424micro", SyslogFormat::Rfc5424Micro),
    ];
    Ok(Collector {
        address: address.unwrap_or_else(|| Address::Unix("/dev/log".to_owned())),
        format: Format::Syslog {
            facility: facility.unwrap_or(DAEMON_FACILITY),
            format: options
                .word("syslog-format", &formats)?
                .unwrap_or(SyslogFormat::Local),
        },
        retry: RETRY,
    })
}

fn gelf(options: &mut Options<'_>) -> Result<Collector, String> {
    const EXAMPLE: &str = "udp://10.0.0.9:12201";
    let address = options.read("gelf-address", EXAMPLE, |text| {
        match text.split_once("://")? {
            ("udp", rest) => host(rest, None).map(Address::Udp),
            ("tcp", rest) => host(rest, None).map(Address::Tcp),
            _ => None,
        }
    })?;
    let address = address.ok_or_else(|| {
        format!("log driver gelf needs the option gelf-address, such as {EXAMPLE}")
    })?;
    let (mut compression, mut level, mut retry) = (Compression::None, None, None);
    if matches!(address, Address::Udp(_)) {
        let kinds = [
            ("gzip", Compression::Gzip),
            ("zlib", Compression::Zlib),
            ("none", Compression::None),
        ];
        compression = options
            .word("gelf-compression-type", &kinds)?
            .unwrap_or(Compression::Gzip);
        level = options.read("gelf-compression-level", "1", |text| match text {
            "-1" => Some(6),
            _ => text.parse().ok().filter(|level| *level <= 9),
        })?;
    } else {
        options.ignore("gelf-tcp-max-reconnect", NO_LIMIT);
        retry = options.read("gelf-tcp-reconnect-delay", "1", |text| {
            text.parse::<u32>()
                .ok()
                .map(|it| Duration::from_secs(it.into()))
        })?;
    }
    Ok(Collector {
        address,
        format: Format::Gelf {
            compression,
            level: level.unwrap_or(1),
        },
        retry: retry.unwrap_or(RETRY).max(MIN_RETRY),
    })
}

fn fluentd(options: &mut Options<'_>) -> Result<Collector, String> {
    let address = options.read("fluentd-address", "10.0.0.9:24224", |text| {
        let host = |rest| host(rest, Some(24224));
        match text.split_once("://").unwrap_or(("tcp", text)) {
            ("tcp", rest) => host(rest).map(Address::Tcp),
            ("tls", rest) => Some(Address::Tls(host(rest)?, Tls::default())),
            ("unix", path) => socket(path),
            _ => None,
        }
    })?;
    for name in ["fluentd-async", "fluentd-async-connect"] {
        if !options.flag(name)? {
            options.ignore(name, "a container never waits for its collector");
        }
    }
    options.ignore("fluentd-max-retries", NO_LIMIT);
    options.ignore(
        "fluentd-buffer-limit",
        "the node's log files are the buffer",
    );
    for name in [
        "fluentd-async-reconnect-interval",
        "fluentd-write-timeout",
        "fluentd-read-timeout",
    ] {
        options.ignore(name, "a connection is kept until it fails");
    }
    let retry = options.read("fluentd-retry-wait", "1s", |text| unit::duration(text).ok())?;
    Ok(Collector {
        address: address.unwrap_or_else(|| Address::Tcp("127.0.0.1:24224".to_owned())),
        format: Format::Fluentd {
            sub_second: options.flag("fluentd-sub-second-precision")?,
            ack: options.flag("fluentd-request-ack")?,
        },
        retry: retry.unwrap_or(RETRY).max(MIN_RETRY),
    })
}

/// Parses `NAME[:PORT]`. As in Go, no name means this machine.
fn host(text: &str, default_port: Option<u16>) -> Option<String> {
    let text = text.trim_suffix('/');
    let (name, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((name, port)) => (name, port.parse().ok().filter(|port| *port > 0)?),
        None => (text, default_port?),
    };
    let valid = match name.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
    };
    let name = if name.is_empty() { "127.0.0.1" } else { name };
    valid.then(|| format!("{name}:{port}"))
}

fn socket(path: &str) -> Option<Address> {
    path.starts_with('/')
        .then(|| Address::Unix(path.to_owned()))
}
