//! The user that a container runs as, and how names are resolved to ids from the image's files.

use super::RootSource;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use skep_proto::limits::USER_FILE;
use std::fs::File;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::path::Path;
use thiserror::Error;

/// A user as numeric ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups. They include the primary group, as after a login: otherwise a setgid program could drop
    /// it and pass a check that denies that group (CVE-2022-36109).
    pub groups: Vec<u32>,
}

/// Why a user or group cannot be resolved. Scripts recognise Docker's words at the start.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum UserError {
    /// The user is not in the image.
    #[error(
        "unable to find user {0}: no matching entries in passwd file; specify a numeric id or a user of the image"
    )]
    NoUser(String),
    /// The group is not in the image.
    #[error(
        "unable to find group {0}: no matching entries in group file; specify a numeric id or a group of the image"
    )]
    NoGroup(String),
    /// The passwd or group file is over [`USER_FILE`].
    #[error("/{0}: {limit}", limit = USER_FILE.exceeded())]
    TooLarge(&'static str),
}

impl User {
    /// Converts to the OCI type.
    #[must_use]
    pub(crate) fn to_oci(&self) -> oci_spec::runtime::User {
        let mut user = oci_spec::runtime::User::default();
        user.set_uid(self.uid).set_gid(self.gid);
        user.set_additional_gids((!self.groups.is_empty()).then(|| self.groups.clone()));
        user
    }

    /// Resolves `user`, `user:group`, `uid` or `uid:gid` from the image's files; an empty string means root. Also
    /// returns the home directory, or `/` if the image lists none.
    ///
    /// It reads files below the image's root, so call it on a blocking thread.
    ///
    /// # Errors
    /// Returns [`UserError`] for a name that the image does not have, or a file that is too large.
    pub fn find(root: &RootSource, wanted: &str) -> Result<(Self, String), UserError> {
        Self::among(
            &read(root, "etc/passwd")?,
            &read(root, "etc/group")?,
            wanted,
        )
    }

    /// Adds supplementary groups, by name or number, resolved from the image's files.
    ///
    /// It reads a file of the image, so call it on a blocking thread.
    ///
    /// # Errors
    /// Returns [`UserError::NoGroup`] for a name that the image does not have.
    pub fn join(&mut self, root: &RootSource, groups: &[String]) -> Result<(), UserError> {
        if groups.is_empty() {
            return Ok(());
        }
        let known = read(root, "etc/group")?;
        for wanted in groups {
            let gid = group_id(&known, wanted).ok_or_else(|| UserError::NoGroup(wanted.clone()))?;
            if !self.groups.contains(&gid) {
                self.groups.push(gid);
            }
        }
        Ok(())
    }

    /// Returns the user name of `uid` from the image's files, or the number if it has none.
    ///
    /// It reads files below the image's root, so call it on a blocking thread.
    #[must_use]
    pub fn name(root: &RootSource, uid: u32) -> String {
        let passwd = read(root, "etc/passwd").unwrap_or_default();
        let mut entries = passwd.lines().map(|line| line.split(':'));
        let found = entries.find_map(|mut fields| {
            let name = fields.next()?;
            let number: u32 = fields.nth(1)?.parse().ok()?;
            (number == uid).then(|| name.to_owned())
        });
        found.unwrap_or_else(|| uid.to_string())
    }

    fn among(passwd: &str, group: &str, wanted: &str) -> Result<(Self, String), UserError> {
        let (name, group_name) = match wanted.split_once(':') {
            Some((name, group)) => (name, Some(group).filter(|group| !group.is_empty())),
            None => (wanted, None),
        };
        let name = if name.is_empty() { "0" } else { name };
        let number: Option<u32> = name.parse().ok();
        let fields = |line: &'_ str| line.split(':').map(str::to_owned).collect::<Vec<_>>();
        let is_wanted = |entry: &Vec<String>| {
            let uid = entry.get(2).and_then(|uid| uid.parse().ok());
            entry.first().is_some_and(|known| known == name) || (number.is_some() && uid == number)
        };
        let entry = passwd.lines().map(fields).find(is_wanted);
        let at = |index: usize| entry.as_ref().and_then(|entry| entry.get(index));
        let uid = at(2).and_then(|uid| uid.parse().ok()).or(number);
        let uid = uid.ok_or_else(|| UserError::NoUser(name.to_owned()))?;
        let home = at(5)
            .filter(|home| !home.is_empty())
            .map_or("/", String::as_str)
            .to_owned();
        let groups = || group.lines().map(fields);
        if let Some(wanted) = group_name {
            let gid =
                group_id(group, wanted).ok_or_else(|| UserError::NoGroup(wanted.to_owned()))?;
            let groups = vec![gid];
            return Ok((Self { uid, gid, groups }, home));
        }
        let gid = at(3).and_then(|gid| gid.parse().ok()).unwrap_or(0);
        let login = at(0).cloned().unwrap_or_default();
        let belongs = |entry: &Vec<String>| {
            entry
                .get(3)
                .is_some_and(|members| members.split(',').any(|one| one == login))
        };
        let gids = groups()
            .filter(belongs)
            .filter_map(|entry| entry.get(2)?.parse().ok());
        let others = gids.filter(|other| !login.is_empty() && *other != gid);
        let groups = std::iter::once(gid).chain(others).collect();
        Ok((Self { uid, gid, groups }, home))
    }
}

/// Resolves a group by name in text of /etc/group's format, or else by number.
fn group_id(known: &str, wanted: &str) -> Option<u32> {
    let mut lines = known
        .lines()
        .map(|line| line.split(':').collect::<Vec<_>>());
    let named = lines.find(|entry| entry.first() == Some(&wanted));
    let gid = named.and_then(|entry| entry.get(2)?.parse().ok());
    gid.or_else(|| wanted.parse().ok())
}

/// Reads a file as the container will see it; empty if there is none.
fn read(root: &RootSource, path: &'static str) -> Result<String, UserError> {
    let found = match root {
        RootSource::Directory(only) => read_below(only, Path::new(path)),
        RootSource::Overlay { lower, upper, .. } => {
            let layers: Vec<_> = std::iter::once(upper).chain(lower).cloned().collect();
            let found = skep_fs::layers::resolve(&layers, Path::new(path), &|_| false).ok();
            found.and_then(|found| read_below(&found.layer?, &found.path))
        }
    };
    let bytes = found.unwrap_or_default();
    if bytes.len() > USER_FILE.max {
        return Err(UserError::TooLarge(path));
    }
    // A person's full name may be in any encoding.
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads at most one byte more than [`USER_FILE`].
fn read_below(layer: &Path, path: &Path) -> Option<Vec<u8>> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(layer, flags, Mode::empty()).ok()?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let found =
        File::from(skep_fs::resolve::openat2(root, path, flags, Mode::empty(), resolve).ok()?);
    // Check the type before opening: a container can put any device there, the daemon may use all devices, and opening
    // and closing a watchdog reboots the node.
    found.metadata().ok()?.is_file().then_some(())?;
    let found = format!("/proc/self/fd/{}", found.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(found.as_str(), flags, Mode::empty()).ok()?);
    let (mut bytes, max) = (Vec::new(), u64::try_from(USER_FILE.max + 1).ok()?);
    file.take(max).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34::/srv:/bin/false\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nlog:x:40:web,other\nssl:x:41:web\n";

    fn check(wanted: &str, uid: u32, gid: u32, groups: &[u32], home: &str) {
        let found = User::among(PASSWD, GROUP, wanted);
        let user = User {
            uid,
            gid,
            groups: groups.to_vec(),
        };
        assert_eq!(found, Ok((user, home.to_owned())), "{wanted}");
    }

    #[test]
    fn users_are_found_as_docker_finds_them() {
        check("", 0, 0, &[0], "/root");
        check("web", 33, 34, &[34, 40, 41], "/srv");
        check("33", 33, 34, &[34, 40, 41], "/srv");
        check("web:log", 33, 40, &[40], "/srv");
        check("web:7", 33, 7, &[7], "/srv");
        check("1000", 1000, 0, &[0], "/");
        check("1000:1000", 1000, 1000, &[1000], "/");
    }

    #[test]
    fn unknown_names_are_refused() {
        let find = |wanted| User::among(PASSWD, GROUP, wanted).unwrap_err();
        assert_eq!(find("nobody"), UserError::NoUser("nobody".into()));
        assert_eq!(find("web:nobody"), UserError::NoGroup("nobody".into()));
    }

    #[test]
    fn passwd_is_read_in_any_encoding_and_refused_above_its_limit() {
        let layer = tempfile::tempdir().unwrap();
        std::fs::create_dir(layer.path().join("etc")).unwrap();
        let find = |size: usize| {
            let last = b"\nrene:x:7:8:Ren\xe9:/home/rene:/bin/sh";
            let text = [&vec![b'#'; size - last.len()], &last[..]].concat();
            std::fs::write(layer.path().join("etc/passwd"), text).unwrap();
            User::find(&RootSource::Directory(layer.path().into()), "rene")
        };
        assert_eq!(find(USER_FILE.max).unwrap().0.uid, 7);
        assert_eq!(
            find(USER_FILE.max + 1).unwrap_err().to_string(),
            "/etc/passwd: size of a passwd or group file is over the limit of 4194304 bytes (4 MiB)"
        );
    }

    #[test]
    fn passwd_is_read_as_the_merged_layers_show_it() {
        use std::os::unix::fs::symlink;
        let image = tempfile::tempdir().unwrap();
        let layer = |name: &str, directory: &str| {
            std::fs::create_dir_all(image.path().join(name).join(directory)).unwrap();
            image.path().join(name)
        };
        let (base, linked) = (layer("base", "usr/etc"), layer("linked", "etc"));
        let (moved, hidden) = (layer("moved", ""), layer("hidden", ""));
        std::fs::write(base.join("usr/etc/passwd"), PASSWD).unwrap();
        symlink("../usr/etc/passwd", linked.join("etc/passwd")).unwrap();
        symlink("/usr/etc", moved.join("etc")).unwrap();
        std::fs::write(hidden.join("usr"), "").unwrap();
        let find = |lower: &[&std::path::PathBuf]| {
            let root = RootSource::Overlay {
                lower: lower.iter().copied().cloned().collect(),
                upper: layer("upper", ""),
                work: layer("work", ""),
            };
            User::find(&root, "web").map(|(user, _)| user.uid)
        };
        assert_eq!(find(&[&linked, &base]), Ok(33));
        assert_eq!(find(&[&moved, &base]), Ok(33));
        assert!(find(&[&hidden, &linked, &base]).is_err());
    }

    #[test]
    fn a_non_regular_file_is_not_opened() {
        use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
        use rustix::fs::{CWD, FileType, mknodat};
        let layer = tempfile::tempdir().unwrap();
        let passwd = layer.path().join("passwd");
        mknodat(CWD, &passwd, FileType::Fifo, Mode::RWXU, 0).unwrap();
        let watch = inotify::init(CreateFlags::NONBLOCK).unwrap();
        inotify::add_watch(&watch, &passwd, WatchFlags::OPEN).unwrap();
        assert_eq!(read_below(layer.path(), Path::new("passwd")), None);
        let opened = rustix::io::read(&watch, &mut [0_u8; 64]);
        assert_eq!(opened, Err(rustix::io::Errno::AGAIN));
    }

    #[test]
    fn a_link_in_the_image_does_not_lead_to_the_host() {
        let layer = tempfile::tempdir().unwrap();
        std::fs::create_dir(layer.path().join("etc")).unwrap();
        std::os::unix::fs::symlink("/etc/hostname", layer.path().join("etc/passwd")).unwrap();
        assert_eq!(read_below(layer.path(), Path::new("etc/passwd")), None);
    }
}
