//! The node's `userns-remap` setting: which of its ids the users of a remapped container have.

use skep_proto::spec::UsernsMode;
use skep_runtime::bundle::{IdMap, IdRange};

/// A range that neither useradd nor systemd hands out. Files keep the container's ids on disk, so it can change freely.
const BUILT_IN: IdRange = IdRange {
    first: 0x7000_0000,
    count: 65_536,
};
/// The user that Docker creates for the setting `default`.
const DOCKERS_USER: &str = "dockremap";
const FILES: [&str; 2] = ["/etc/subuid", "/etc/subgid"];

/// How a node remaps users. By default it does so only for a container that asks, with a built-in range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserRemap {
    /// The ids of all remapped containers.
    pub(crate) ids: IdMap,
    /// Whether a container without `--userns` is remapped.
    pub(crate) by_default: bool,
}

impl Default for UserRemap {
    fn default() -> Self {
        Self {
            ids: IdMap {
                users: BUILT_IN,
                groups: BUILT_IN,
            },
            by_default: false,
        }
    }
}

impl UserRemap {
    /// Returns whether a container with this `--userns` is remapped.
    pub(crate) fn applies(self, mode: UsernsMode) -> bool {
        match mode {
            UsernsMode::Default => self.by_default,
            UsernsMode::Host => false,
            UsernsMode::Remap => true,
        }
    }

    /// Reads a setting: empty, `default`, or `USER[:GROUP]` with ranges in /etc/subuid and /etc/subgid.
    ///
    /// # Errors
    /// Fails if a name has no usable range.
    pub fn read(setting: &str) -> Result<Self, String> {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        match setting {
            "" => Ok(Self::default()),
            _ => Self::of(setting, &read),
        }
    }

    fn of(setting: &str, read: &dyn Fn(&str) -> String) -> Result<Self, String> {
        let name = if setting == "default" {
            DOCKERS_USER
        } else {
            setting
        };
        let (user, group) = name.split_once(':').unwrap_or((name, name));
        let range = |owner: &str, file: &str, accounts: &str| match first_range(
            &read(file),
            owner,
            &read(accounts),
        ) {
            Some(range)
                if range.first > 0
                    && range.count > 0
                    && range.first.checked_add(range.count).is_some() =>
            {
                Ok(range)
            }
            Some(_) => Err(format!(
                "the range of {owner} in {file} is empty, too high or includes root"
            )),
            None if setting == "default" => Ok(BUILT_IN),
            None => Err(format!(
                "{file} has no range for \"{owner}\"; add a line such as {owner}:100000:65536"
            )),
        };
        Ok(Self {
            ids: IdMap {
                users: range(user, FILES[0], "/etc/passwd")?,
                groups: range(group, FILES[1], "/etc/group")?,
            },
            by_default: true,
        })
    }
}

/// Finds an owner's first range. Both the setting and the file may have its name or its number in `accounts`.
fn first_range(ranges: &str, owner: &str, accounts: &str) -> Option<IdRange> {
    let mut accounts = accounts.lines().filter_map(|line| {
        let mut fields = line.split(':');
        Some([fields.next()?, fields.nth(1)?])
    });
    let names = accounts
        .find(|names| names.contains(&owner))
        .unwrap_or([owner; 2]);
    ranges.lines().find_map(|line| {
        let mut fields = line.trim().split(':');
        fields.next().filter(|name| names.contains(name))?;
        Some(IdRange {
            first: fields.next()?.parse().ok()?,
            count: fields.next()?.parse().ok()?,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_selects_the_first_range_of_its_user_and_group() {
        let read = |path: &str| match path {
            "/etc/subuid" => "# none\nann:100000:65536\nann:900000:10\nbad:0:65536\n".to_owned(),
            "/etc/subgid" => "ann:200000:65536\nstaff:300000:65536\nbad:1:1\n".to_owned(),
            _ => "ann:x:1000:1000::/:\n".to_owned(),
        };
        for (setting, expected) in [
            ("ann", Some((100_000, 200_000))),
            ("1000:staff", Some((100_000, 300_000))),
            ("default", Some((BUILT_IN.first, BUILT_IN.first))),
            ("staff", None),
            ("bad", None),
        ] {
            let found = UserRemap::of(setting, &read).ok();
            assert_eq!(
                found.map(|it| (it.ids.users.first, it.ids.groups.first)),
                expected,
                "{setting}"
            );
        }
    }
}
