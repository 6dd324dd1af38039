//! Parses log drivers and their options, with Docker's names and defaults. Pure.

mod attributes;
mod collector;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::spec::LogDriver;
pub use attributes::{Attributes, LogSubject};
pub use collector::{Address, Collector, Compression, Format, SyslogFormat, Tls};

/// How a container's output is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogRetention {
    /// In files on its node.
    Files {
        /// Size in bytes at which the file is rotated; `u64::MAX` for no limit.
        max_bytes: u64,
        /// Maximum number of files; at least one.
        max_files: u32,
    },
    /// It is discarded.
    None,
}

impl LogRetention {
    /// The default without a driver: like json-file, but limited, because an unlimited log eventually fills the disk.
    pub const DEFAULT: Self = Self::Files {
        max_bytes: 10 << 20,
        max_files: 3,
    };

    /// Returns the retention of [`LogConfig::of`].
    ///
    /// # Errors
    /// Names the unknown driver or option, or the invalid value.
    pub fn of(driver: Option<&LogDriver>) -> Result<Self, String> {
        LogConfig::of(driver).map(|config| config.retention)
    }
}

/// A log driver with its options parsed.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The files on the node. With a collector, they also hold what is not delivered yet.
    pub retention: LogRetention,
    /// Whether rotated files are compressed.
    pub compress: bool,
    /// The tag, labels and variables that accompany each line.
    pub attributes: Attributes,
    /// Where the lines are sent.
    pub collector: Option<Collector>,
    /// One text for each option that Docker honours and skep does not.
    pub warnings: Vec<String>,
}

/// The size and number of files of `local`, and of the copy that Docker keeps beside a collector.
const LOCAL: (u64, u32) = (20 << 20, 5);

impl LogConfig {
    /// Parses a driver and its options. `None` is the node's default.
    ///
    /// # Errors
    /// Names the unknown driver or option, or the invalid value.
    pub fn of(driver: Option<&LogDriver>) -> Result<Self, String> {
        let mut config = Self {
            retention: LogRetention::DEFAULT,
            compress: false,
            attributes: Attributes::default(),
            collector: None,
            warnings: Vec::new(),
        };
        let Some(driver) = driver else {
            return Ok(config);
        };
        let mut options = Options {
            given: &driver.options,
            known: Vec::new(),
            warnings: Vec::new(),
        };
        let name = match driver.name.as_str() {
            "" => "json-file",
            name => name,
        };
        match name {
            "none" => {
                config.retention = LogRetention::None;
                // Docker does not look at them, and they often come from an anchor or an earlier file.
                let unused = driver.options.keys();
                let unused =
                    unused.map(|it| format!("log option {it} has no effect with driver none"));
                config.warnings = unused.collect();
                return Ok(config);
            }
            "json-file" => config.files(&mut options, FILES, (u64::MAX, 1))?,
            "local" => config.files(&mut options, FILES, LOCAL)?,
            _ => {
                config.collector = Some(Collector::of(name, &mut options)?);
                config.files(&mut options, CACHE, LOCAL)?;
                if options.flag("cache-disabled")? {
                    options.ignore("cache-disabled", "lines are sent from the node's log files");
                }
            }
        }
        config.attributes = Attributes::of(&mut options)?;
        let modes = [("blocking", true), ("non-blocking", false)];
        if options.word("mode", &modes)? == Some(true) && config.collector.is_some() {
            options.ignore("mode", "a container never waits for its collector");
        }
        options.ignore("max-buffer-size", "the node's log files are the buffer");
        config.warnings = options.finish(name)?;
        Ok(config)
    }

    fn files(
        &mut self,
        options: &mut Options<'_>,
        [max_size, max_file, compress]: [&'static str; 3],
        default: (u64, u32),
    ) -> Result<(), String> {
        let max_bytes = options.read(max_size, "10m", size)?.unwrap_or(default.0);
        let number = |text: &str| text.parse().ok().filter(|it| (1..=10_000).contains(it));
        let mut max_files = options.read(max_file, "3", number)?.unwrap_or(default.1);
        if max_files > 1 && max_bytes == u64::MAX {
            options.ignore(max_file, &format!("files are rotated only with {max_size}"));
            max_files = 1;
        }
        self.compress = options.flag(compress)?;
        if self.compress && max_files == 1 {
            let reason = format!("only rotated files are compressed; set {max_file} to 2 or more");
            options.ignore(compress, &reason);
        }
        self.retention = LogRetention::Files {
            max_bytes,
            max_files,
        };
        Ok(())
    }
}

impl LogDriver {}

/// The options of a driver. Those that no parser asks for are unknown.
struct Options<'a> {
    given: &'a BTreeMap<String, String>,
    known: Vec<&'static str>,
    warnings: Vec<String>,
}

impl<'a> Options<'a> {
    /// As in Docker, an empty value is none.
    fn text(&mut self, name: &'static str) -> Option<&'a str> {
        if !self.known.contains(&name) {
            self.known.push(name);
        }
        let value = self.given.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    fn read<T>(
        &mut self,
        name: &'static str,
        example: &str,
        read: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let invalid = |value: &str| {
            let value = crate::conceal::label(name, value);
            format!(
                "invalid value \"{value}\" for the log option {name}; example: {name}={example}"
            )
        };
        let value = self
            .text(name)
            .map(|it| read(it).ok_or_else(|| invalid(it)));
        value.transpose()
    }

    fn word<T: Copy>(
        &mut self,
        name: &'static str,
        words: &[(&str, T)],
    ) -> Result<Option<T>, String> {
        let all: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        self.read(name, &all.join("|"), |text| {
            let found = words.iter().find(|(word, _)| *word == text);
            found.map(|(_, value)| *value)
        })
    }

    fn flag(&mut self, name: &'static str) -> Result<bool, String> {
        let flag = self.read(name, "true", |text| {
            match text.to_ascii_lowercase().as_str() {
                "1" | "t" | "true" => Some(true),
                "0" | "f" | "false" => Some(false),
                _ => None,
            }
        });
        Ok(flag?.unwrap_or(false))
    }

    fn ignore(&mut self, name: &'static str, reason: &str) {
        if self.text(name).is_some() {
            let warning = format!("log option {name} has no effect: {reason}");
            self.warnings.push(warning);
        }
    }

    fn finish(self, driver: &str) -> Result<Vec<String>, String> {
        let mut given = self.given.keys();
        match given.find(|name| !self.known.contains(&name.as_str())) {
            None => Ok(self.warnings),
            Some(name) => Err(format!(
                "log driver {driver} does not support the option {name}; it takes {}",
                self.known.join(", ")
            )),
        }
    }
}

/// The options for the size, number and compression of files.
const FILES: [&str; 3] = ["max-size", "max-file", "compress"];
const CACHE: [&str; 3] = ["cache-max-size", "cache-max-file", "cache-compress"];

/// Parses a size such as `10m`, in powers of 1024, or -1 for no limit. The minimum is 1 KiB, enough for a line.
fn size(text: &str) -> Option<u64> {
    match text {
        "-1" => Some(u64::MAX),
        _ => crate::unit::bytes(text).ok().filter(|bytes| *bytes >= 1024),
    }
}
