//! Sends lines that are not a container's to the collector of a log driver.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, SystemTime};

use skep_proto::log::{Collector, LogConfig, LogSubject};
use skep_proto::spec::LogDriver;
use skep_runtime::logs::{Record, Stream};

use super::Settings;
use super::connection::Connection;
use super::message::Encoder;

/// UDP has no flow control, so a pause follows so many datagrams.
const BURST: usize = 32;
const BURST_PAUSE: Duration = Duration::from_millis(1);

/// The client of one collector.
pub struct LogSender {
    collector: Collector,
    encoder: Encoder,
    connection: Option<Connection>,
}

impl LogSender {
    /// Creates one whose lines have `name` in place of a container's name, and as their default tag.
    ///
    /// # Errors
    /// Fails if the driver has no collector, or an invalid option.
    pub fn new(name: &str, driver: &LogDriver) -> io::Result<Self> {
        let subject = LogSubject {
            name: name.to_owned(),
            hostname: rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned(),
            ..LogSubject::default()
        };
        let config = LogConfig::of(Some(driver)).map_err(io::Error::other)?;
        let resolved = config.attributes.resolve(&subject, &BTreeMap::new(), &[]);
        let (tag, attributes) = resolved.map_err(io::Error::other)?;
        let settings = Settings {
            driver: driver.name.clone(),
            options: driver.options.clone(),
            subject,
            created: SystemTime::now(),
            tag: tag.unwrap_or_else(|| name.to_owned()),
            attributes,
        };
        let collector = settings.collector()?;
        Ok(Self {
            encoder: Encoder::new(settings, &collector),
            collector,
            connection: None,
        })
    }

    /// Sends lines without their newlines. It blocks for as long as the collector is slow, until `stop` is set.
    ///
    /// # Errors
    /// Fails if the collector cannot be reached. It may have got some of the lines.
    pub fn send(&mut self, lines: Vec<(SystemTime, String)>, stop: &AtomicBool) -> io::Result<()> {
        let records = lines.into_iter().map(|(at, line)| Record {
            at,
            stream: Stream::Output,
            line: (line + "\n").into_bytes(),
            attrs: BTreeMap::new(),
        });
        let batch = self.encoder.batch(&Vec::from_iter(records));

        let mut known = self.connection.take();
        known.take_if(|connection| !connection.is_open().unwrap_or(false));
        let mut connection = known.map_or_else(|| Connection::open(&self.collector.address), Ok)?;
        let mut sent = 0_usize;
        connection.send(&batch, stop, &mut || {
            sent += 1;
            if sent.is_multiple_of(BURST) {
                thread::park_timeout(BURST_PAUSE);
            }
        })?;
        self.connection = Some(connection);
        Ok(())
    }
}
