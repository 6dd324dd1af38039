//! Parses log driver options. Pure.

#[doc(hidden)]
pub use crate::compat::in_log::*;
use crate::spec::LogDriver;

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

    /// Interprets a driver and its options with Docker's names and defaults: json-file is unlimited, and local keeps
    /// five files of 20 MiB. Both write Docker's JSON lines, uncompressed.
    ///
    /// # Errors
    /// Names the unknown driver or option, or the invalid value.
    pub fn of(driver: Option<&LogDriver>) -> Result<Self, String> {
        let Some(driver) = driver else {
            return Ok(Self::DEFAULT);
        };
        let (max_bytes, max_files) = match driver.name.as_str() {
            "" | "json-file" => (u64::MAX, 1),
            "local" => (20 << 20, 5),
            "none" => {
                return match driver.options.keys().next() {
                    None => Ok(Self::None),
                    Some(name) => Err(format!(
                        "log driver none takes no options, but {name} was given"
                    )),
                };
            }
            other => {
                return Err(format!(
                    "log driver \"{other}\" is not supported; use json-file, local or none"
                ));
            }
        };
        let (mut max_bytes, mut max_files) = (max_bytes, max_files);
        for (name, value) in &driver.options {
            match name.as_str() {
                "max-size" if value == "-1" => max_bytes = u64::MAX,
                "max-size" => {
                    max_bytes = size(value).ok_or_else(|| invalid_value(name, value, "10m"))?
                }
                "max-file" => {
                    let number = value
                        .parse()
                        .ok()
                        .filter(|number| (1..=10_000).contains(number));
                    max_files = number.ok_or_else(|| invalid_value(name, value, "3"))?;
                }
                _ => {
                    return Err(format!(
                        "log driver {} does not support the option {name}; it takes max-size and max-file",
                        driver.name
                    ));
                }
            }
        }
        if max_files > 1 && max_bytes == u64::MAX {
            return Err("the log option max-file needs max-size, such as max-size=10m".into());
        }
        Ok(Self::Files {
            max_bytes,
            max_files,
        })
    }
}

fn invalid_value(name: &str, value: &str, example: &str) -> String {
    format!("invalid value \"{value}\" for the log option {name}; example: {name}={example}")
}

/// Parses a size such as `10m`, in powers of 1024. The minimum is 1 KiB, enough for a line.
fn size(text: &str) -> Option<u64> {
    let lower = text.to_ascii_lowercase();
    let digits = lower.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let shift = match lower.get(digits.len()..)? {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        _ => return None,
    };
    let bytes = digits.parse::<u64>().ok()?.checked_mul(1 << shift)?;
    (bytes >= 1024).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, options: &[(&str, &str)], expected: Result<(u64, u32), &str>) {
        let driver = LogDriver {
            name: name.into(),
            options: options
                .iter()
                .map(|(k, v)| ((*k).into(), (*v).into()))
                .collect(),
        };
        match (LogRetention::of(Some(&driver)), expected) {
            (Ok(found), Ok((max_bytes, max_files))) => {
                assert_eq!(
                    found,
                    LogRetention::Files {
                        max_bytes,
                        max_files
                    }
                );
            }
            (Err(found), Err(words)) => assert!(found.contains(words), "{found}"),
            other => panic!("{name} {options:?}: {other:?}"),
        }
    }

    #[test]
    fn drivers_have_dockers_defaults_and_options() {
        check("json-file", &[], Ok((u64::MAX, 1)));
        check("json-file", &[("max-size", "10m")], Ok((10 << 20, 1)));
        check(
            "json-file",
            &[("max-size", "64k"), ("max-file", "3")],
            Ok((64 << 10, 3)),
        );
        check("local", &[], Ok((20 << 20, 5)));
        check("local", &[("max-file", "2")], Ok((20 << 20, 2)));
    }

    #[test]
    fn unsupported_options_are_refused_by_name() {
        check("journald", &[], Err("journald"));
        check("local", &[("compress", "true")], Err("compress"));
        check("local", &[("max-size", "tiny")], Err("max-size=10m"));
        check("local", &[("max-size", "12")], Err("max-size"));
        check("local", &[("max-file", "0")], Err("max-file=3"));
        check("json-file", &[("max-file", "3")], Err("needs max-size"));
        check("none", &[("max-file", "3")], Err("takes no option"));
    }
}
