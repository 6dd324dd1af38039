//! Parses container options in Docker's syntax.

use std::net::IpAddr;

use skep_proto::spec::{Device, Ulimit};

/// A command split into words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words(pub Vec<String>);

/// The signal that stops a container; `None` uses the image's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopSignal(pub Option<i32>);

/// Parses a signal; an empty string means none.
///
/// # Errors
/// Fails if the signal is unknown.
pub fn stop_signal(text: &str) -> Result<StopSignal, String> {
    match text {
        "" => Ok(StopSignal(None)),
        text => super::signal(text).map(|signal| StopSignal(Some(signal))),
    }
}

/// Splits a command as a shell does: quotes and backslashes preserve spaces. Nothing is expanded.
///
/// # Errors
/// Fails on an unterminated quote or a trailing backslash.
pub fn command(text: &str) -> Result<Words, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (Some('"') | None, '\\') => {
                let escaped = chars.next().ok_or_else(|| unterminated(text))?;
                word.get_or_insert_default().push(escaped);
            }
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(unterminated(text));
    }
    words.extend(word);
    Ok(Words(words))
}

fn unterminated(text: &str) -> String {
    format!("`{text}` has an unterminated quote or a trailing backslash")
}

/// Parses an /etc/hosts entry as `NAME:ADDRESS` or `NAME=ADDRESS`; an IPv6 address may be in brackets, and
/// `host-gateway` stands for the node.
///
/// # Errors
/// Fails if the name is empty or the address is invalid.
pub fn host(text: &str) -> Result<(String, IpAddr), String> {
    let invalid = || format!("\"{text}\" is not NAME:ADDRESS, such as db:10.0.0.9");
    let (name, address) = text.split_once([':', '=']).ok_or_else(invalid)?;
    let bare = address
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let address =
        skep_proto::spec::host::parse_address(bare.unwrap_or(address)).ok_or_else(invalid)?;
    match name {
        "" => Err(invalid()),
        name => Ok((name.to_owned(), address)),
    }
}

/// Parses the /etc/hosts entries to remove: `NAME` for all with that name, or one entry as in [`host`].
///
/// # Errors
/// Fails if the syntax is invalid.
pub fn host_to_remove(text: &str) -> Result<(String, Option<IpAddr>), String> {
    if !text.is_empty() && !text.contains([':', '=']) {
        return Ok((text.to_owned(), None));
    }
    host(text).map(|(name, address)| (name, Some(address)))
}

/// Parses `NAME=SOFT[:HARD]`; the hard limit defaults to the soft limit.
///
/// # Errors
/// Fails if the syntax is invalid.
pub fn ulimit(text: &str) -> Result<Ulimit, String> {
    let invalid = || format!("\"{text}\" is not NAME=SOFT[:HARD], such as nofile=1024:2048");
    let (name, amounts) = text.split_once('=').ok_or_else(invalid)?;
    let (soft, hard) = amounts.split_once(':').unwrap_or((amounts, amounts));
    let number = |text: &str| text.parse().map_err(|_| invalid());
    Ok(Ulimit {
        name: name.to_owned(),
        soft: number(soft)?,
        hard: number(hard)?,
    })
}

/// Parses a sysctl as `NAME=VALUE`.
///
/// # Errors
/// Fails if the syntax is invalid.
pub fn sysctl(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!(
            "\"{text}\" is not NAME=VALUE, such as net.core.somaxconn=1024"
        )),
    }
}

/// The value of `--cap-add` and `--cap-drop` that empties the list in an update.
pub const RESET_CAPABILITIES: &str = "RESET";

/// Parses a capability, or [`RESET_CAPABILITIES`].
///
/// # Errors
/// Fails with a list of the known capabilities.
pub fn capability_or_reset(text: &str) -> Result<String, String> {
    if text.eq_ignore_ascii_case(RESET_CAPABILITIES) {
        return Ok(RESET_CAPABILITIES.to_owned());
    }
    capability(text)
}

/// Parses a capability, ignoring case, with or without `CAP_`.
///
/// # Errors
/// Fails with a list of the known capabilities.
pub fn capability(text: &str) -> Result<String, String> {
    skep_proto::spec::capability(text)
        .map(str::to_owned)
        .ok_or_else(|| {
            format!(
                "unknown capability \"{text}\"; expected one of ALL, {}",
                skep_proto::spec::CAPABILITIES.join(", ")
            )
        })
}

/// Parses `PATH[:CONTAINER-PATH[:rwm]]`; the container path defaults to the host path.
///
/// # Errors
/// Fails if the syntax is invalid or a path is not absolute.
pub fn device(text: &str) -> Result<Device, String> {
    let invalid = || format!("\"{text}\" is not PATH[:CONTAINER-PATH[:rwm]], such as /dev/fuse");
    let is_access = |text: &str| !text.is_empty() && text.chars().all(|c| "rwm".contains(c));
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, access) = match parts.as_slice() {
        [source] => (*source, *source, "rwm"),
        [source, access] if is_access(access) => (*source, *source, *access),
        [source, target] => (*source, *target, "rwm"),
        [source, target, access] if is_access(access) => (*source, *target, *access),
        _ => return Err(invalid()),
    };
    if !source.starts_with('/') || !target.starts_with('/') {
        return Err(invalid());
    }
    Ok(Device {
        source: source.to_owned(),
        target: target.to_owned(),
        permissions: access.to_owned(),
    })
}

/// Parses an environment file with lines of `NAME=VALUE` or `NAME`, skipping empty lines and `#` comments. As in
/// Docker, values are taken literally, including quotes.
///
/// # Errors
/// Fails with the number of the invalid line.
pub fn env_file(text: &str) -> Result<Vec<String>, String> {
    if let Some((number, _)) = (1..)
        .zip(text.lines())
        .find(|(_, line)| line.trim().contains('\r'))
    {
        return Err(format!(
            "line {number} has a carriage return inside; end lines with LF or CRLF"
        ));
    }

    let mut entries = Vec::new();
    for statement in skep_proto::env_file::literal(text) {
        let name = statement.name;
        let entry = statement
            .value
            .map_or_else(|| name.to_owned(), |value| format!("{name}={value}"));
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(format!(
                "line {}: \"{entry}\" is not NAME=VALUE",
                statement.line
            ));
        }
        entries.push(entry);
    }
    Ok(entries)
}

#[cfg(test)]
#[path = "container_tests.rs"]
mod tests;
