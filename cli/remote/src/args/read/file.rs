//! Parses `--secret` and `--config` values in Docker's syntax.

use skep_proto::secret_env;

/// The keys of `--secret` and `--config`, for error messages.
const KEYS: &str = "source, target, uid, gid, mode, env";
/// The default permission bits.
pub const MODE: u32 = 0o444;

/// A secret or config to add to a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileOptions {
    /// The name or ID of the secret or config.
    pub source: String,
    /// The path in the container, relative to the default directory for secrets or configs.
    pub target: Option<String>,
    /// The owner's user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

/// Parses `NAME`, or `source=…,target=…,uid=…,gid=…,mode=…`; the mode is octal. `env=NAME` is short for the target that
/// sets that variable.
///
/// # Errors
/// Fails with the invalid key and what it accepts.
pub fn file_options(text: &str) -> Result<FileOptions, String> {
    let mut options = FileOptions {
        source: String::new(),
        target: None,
        uid: 0,
        gid: 0,
        mode: MODE,
    };
    if !text.contains('=') && !text.contains(',') {
        text.clone_into(&mut options.source);
    } else {
        let (mut has_env, mut targets) = (false, 0_usize);
        for field in super::mount::fields(text)? {
            let (key, value) = field.split_once('=').unwrap_or((&field, ""));
            if value.is_empty() {
                return Err(format!("{key} needs a value: {key}=…"));
            }
            let key = key.to_ascii_lowercase();
            has_env |= key == "env";
            targets += usize::from(["env", "target", "dst", "destination"].contains(&&*key));
            options.take(&key, value)?;
        }
        if has_env && targets > 1 {
            return Err("env excludes target and another env; repeat the flag for each".into());
        }
    }
    if options.source.is_empty() {
        return Err(format!("\"{text}\" has no source; use NAME or source=NAME"));
    }
    Ok(options)
}

impl FileOptions {
    fn take(&mut self, key: &str, value: &str) -> Result<(), String> {
        let number = || {
            let invalid = |_| format!("{key} \"{value}\" is not a number such as 1000");
            value.parse::<u32>().map_err(invalid)
        };
        match key {
            "source" | "src" => value.clone_into(&mut self.source),
            "target" | "dst" | "destination" => self.target = Some(value.to_owned()),
            "env" => {
                secret_env::check_name(value)?;
                self.target = Some(format!("{}{value}", secret_env::DIRECTORY));
            }
            "uid" => self.uid = number()?,
            "gid" => self.gid = number()?,
            "mode" => {
                let mode = u32::from_str_radix(value, 8).ok();
                let mode = mode.filter(|mode| *mode <= 0o7777);
                self.mode = mode.ok_or_else(|| {
                    format!("mode \"{value}\" is not octal permission bits such as 0444")
                })?;
            }
            _ => {
                return Err(format!(
                    "key \"{key}\" is not known; expected one of {KEYS}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_forms_match_docker() {
        let short = file_options("key").unwrap();
        assert_eq!((short.source.as_str(), short.target), ("key", None));
        assert_eq!((short.uid, short.gid, short.mode), (0, 0, 0o444));
        let long = file_options("src=key,target=/etc/key,uid=103,gid=104,mode=0440").unwrap();
        assert_eq!(long.target.as_deref(), Some("/etc/key"));
        assert_eq!((long.uid, long.gid, long.mode), (103, 104, 0o440));
        assert_eq!(file_options("source=key,mode=640").unwrap().mode, 0o640);
    }

    #[test]
    fn errors_name_the_invalid_key() {
        let check = |text: &str, part: &str| {
            let error = file_options(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        };
        check("", "has no source");
        check("target=/x", "has no source");
        check("source=a,mode=999", "mode \"999\"");
        check("source=a,mode=17777", "octal");
        check("source=a,uid=me", "uid \"me\"");
        check("source=a,owner=me", "expected one of source, target");
        check("source=a,env=A,target=b", "repeat the flag");
        check("source=a,env=../A", "not a variable name");
        check("source=a,target=", "target needs a value");
    }
}
