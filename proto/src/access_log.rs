//! An entry of the access log, as users and collectors get it.

use std::fmt;

use serde::Serialize;

use crate::wire;

/// A request that a proxy has handled.
#[derive(Serialize, Debug)]
pub struct AccessRecord {
    /// In RFC 3339.
    time: String,
    node: String,
    client: String,
    method: String,
    host: String,
    target: String,
    protocol: String,
    status: u32,
    bytes: u64,
    duration_us: u64,
    route: String,
    service: String,
    task: String,
    user_agent: String,
    cause: String,
}

impl AccessRecord {
    /// Takes an entry of the node with this host name.
    pub fn new(node: &str, entry: wire::AccessLogEntry) -> Self {
        let millis = i64::try_from(entry.time_ms).unwrap_or_default();
        let time = jiff::Timestamp::from_millisecond(millis).unwrap_or_default();
        Self {
            time: format!("{time:.3}"),
            node: node.to_owned(),
            client: entry.client,
            method: entry.method,
            host: entry.host,
            target: entry.target,
            protocol: entry.protocol,
            status: entry.status,
            bytes: entry.bytes,
            duration_us: entry.duration_us,
            route: entry.route,
            service: entry.service,
            task: entry.task,
            user_agent: entry.user_agent,
            cause: entry.cause,
        }
    }
}

impl fmt::Display for AccessRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [client, service, task] = [&self.client, &self.service, &self.task]
            .map(|text| if text.is_empty() { "-" } else { text.as_str() });
        write!(f, "{} {} {client} ", self.time, self.node)?;
        write!(
            f,
            "\"{} {}{} {}\" ",
            self.method, self.host, self.target, self.protocol
        )?;
        write!(
            f,
            "{} {} {}ms ",
            self.status,
            self.bytes,
            self.duration_us / 1000
        )?;
        write!(f, "{service} {task} \"{}\"", self.user_agent)?;
        if !self.cause.is_empty() {
            write!(f, " \"{}\"", self.cause)?;
        }
        Ok(())
    }
}
