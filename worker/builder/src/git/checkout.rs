//! Gets the files of a repository with the `git` program.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use percent_encoding::percent_decode_str;
use rustix::process::{Pid, Signal, kill_process_group};

use super::{Repository, is_commit};
use crate::scratch::{Scratch, cannot};
use crate::waiter::Waiter;

/// The files do not depend on the machine's settings, and a server that stays silent for a minute is given up.
const SETTINGS: [&str; 7] = [
    "core.autocrlf=false",
    "core.hooksPath=/dev/null",
    "core.logAllRefUpdates=false",
    "gc.auto=0",
    "maintenance.auto=false",
    "http.lowSpeedLimit=1",
    "http.lowSpeedTime=60",
];
/// The daemon's variables that `git` gets, in upper or lower case, besides those for proxies.
const DAEMON_VARIABLES: [&str; 5] = [
    "PATH",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
    "GIT_SSL_CAPATH",
];
/// Gives git the login from the environment, which only the same user can read. `printf` is built into the shell.
const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "$SKEP_GIT_USER" "$SKEP_GIT_PASSWORD"; }; f"#;
/// How often a build checks whether `git` has exited.
const POLL: Duration = Duration::from_millis(10);
/// How much of the end of git's output is read.
const OUTPUT_BYTES: u64 = 1000;

/// The files of a [`Repository`] in a temporary directory, which is removed on drop.
#[derive(Debug)]
pub struct Checkout {
    path: PathBuf,
    _scratch: Scratch,
}

impl Checkout {
    /// Returns the requested directory of the repository, as a path without links.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Repository {
    /// Gets the files into a new directory below `parent`, with this user's Git settings and keys. Blocks.
    ///
    /// # Errors
    /// Gives git's reason, or says that it is not installed.
    pub fn check_out(&self, parent: &Path) -> io::Result<Checkout> {
        self.check_out_with(parent, None)
    }

    /// Like [`Self::check_out`], but a Dockerfile gets none of the node's Git settings, logins and keys.
    #[cfg(feature = "steps")]
    pub(crate) fn check_out_for(&self, parent: &Path, build: &Waiter) -> io::Result<Checkout> {
        self.check_out_with(parent, Some(build))
    }

    fn check_out_with(&self, parent: &Path, build: Option<&Waiter>) -> io::Result<Checkout> {
        let scratch = Scratch::new(parent)?;
        fs::set_permissions(scratch.path(), Permissions::from_mode(0o700))?;
        let git = Git {
            repository: self,
            tree: scratch.path().canonicalize()?.join("tree"),
            output: scratch.path().join("output"),
            build,
        };
        fs::create_dir(&git.tree).map_err(cannot("create", &git.tree))?;
        git.check_out()
            .map_err(cannot("clone", Path::new(&self.url)))?;
        normalize(&git.tree, self.keeps_git_dir)?;
        let directory = self.directory.as_deref().unwrap_or_default();
        let path = git
            .tree
            .join(directory.trim_start_matches('/'))
            .canonicalize()
            .ok();
        let path = path.filter(|it| it.starts_with(&git.tree) && it.is_dir());
        let missing = || io::Error::other(format!("{} has no directory {directory}", self.url));
        Ok(Checkout {
            path: path.ok_or_else(missing)?,
            _scratch: scratch,
        })
    }
}

struct Git<'a> {
    repository: &'a Repository,
    tree: PathBuf,
    /// The file with the output of the last command.
    output: PathBuf,
    /// Set in the daemon.
    build: Option<&'a Waiter>,
}

impl Git<'_> {
    fn check_out(&self) -> io::Result<()> {
        let repository = self.repository;
        self.run(&["init", "-q", "--template="])?;
        self.run(&["remote", "add", "--", "origin", &repository.url])?;
        let revision = format!("{}^{{commit}}", self.fetch()?);
        let commit = self.run(&["rev-parse", "--verify", &revision])?;
        let commit = commit.lines().last().unwrap_or_default();
        if let Some(expected) = repository
            .commit
            .as_ref()
            .filter(|it| !commit.starts_with(*it))
        {
            return Err(io::Error::other(format!(
                "the commit is {commit}, not {expected}"
            )));
        }
        self.run(&["checkout", "-q", "--detach", &revision, "--"])?;
        if repository.keeps_git_dir {
            self.keep_tag()?;
        }
        if repository.has_submodules && self.tree.join(".gitmodules").exists() {
            // Not shallow: many servers refuse a request for a commit that is not the tip of a branch.
            self.run(&["submodule", "update", "-q", "--init", "--recursive"])?;
        }
        Ok(())
    }

    /// Fetches as little as the server allows, and returns the local name of the commit.
    fn fetch(&self) -> io::Result<&str> {
        let reference = self.repository.reference.as_deref().unwrap_or("HEAD");
        let mut fetched = self.run(&["fetch", "-q", "--depth=1", "--", "origin", reference]);
        if fetched.is_err() && is_commit(reference) {
            // Only the whole history resolves an abbreviated ID.
            return self
                .run(&["fetch", "-q", "--tags", "--", "origin"])
                .map(|_| reference);
        }
        if fetched.is_err() && self.repository.url.starts_with("http") {
            // A plain web server cannot send a shallow history.
            fetched = self.run(&["fetch", "-q", "--", "origin", reference]);
        }
        fetched.map(|_| "FETCH_HEAD")
    }

    /// Creates the tag that was fetched, if it was one, for `git describe`.
    fn keep_tag(&self) -> io::Result<()> {
        let reference = self.repository.reference.as_deref().unwrap_or_default();
        let name = reference
            .trim_start_matches("refs/")
            .trim_start_matches("tags/");
        let fetched = fs::read(self.tree.join(".git/FETCH_HEAD"))?;
        if String::from_utf8_lossy(&fetched).contains(&format!("\t\ttag '{name}' ")) {
            self.run(&["update-ref", &format!("refs/tags/{name}"), "FETCH_HEAD"])?;
        }
        Ok(())
    }

    fn command(&self) -> Command {
        let mut command = Command::new("git");
        // These would redirect git to another repository, as when a hook starts the build.
        for name in [
            "GIT_DIR",
            "GIT_WORK_TREE",
            "GIT_INDEX_FILE",
            "GIT_OBJECT_DIRECTORY",
            "GIT_COMMON_DIR",
        ] {
            command.env_remove(name);
        }
        // Also for submodules and redirects: no local paths, and no transport helpers.
        let mut protocols = "http:https:git:ssh";
        if self.build.is_some() {
            protocols = "http:https:git";
            let kept = std::env::vars_os().filter(|(name, _)| {
                let mut names = DAEMON_VARIABLES.iter().chain(&crate::arguments::PROXY_ARGS);
                names.any(|it| name.eq_ignore_ascii_case(it))
            });
            command.env_clear().envs(kept).process_group(0);
            command.envs([
                ("HOME", "/dev/null"),
                ("GIT_CONFIG_NOSYSTEM", "1"),
                ("GIT_TERMINAL_PROMPT", "0"),
            ]);
        }
        command.env("GIT_ALLOW_PROTOCOL", protocols);
        command.args(SETTINGS.iter().flat_map(|it| ["-c", it]));
        self.add_login(&mut command);
        command.current_dir(&self.tree).stdin(Stdio::null());
        command
    }

    /// Gives git the login of the URL, for that server alone. It gets into no file and, if it may be secret, into no
    /// command line, which every user of the machine can read.
    fn add_login(&self, command: &mut Command) {
        let Repository { login, url, .. } = self.repository;
        let (Some(login), Some((scheme, rest))) = (login, url.split_once("://")) else {
            return;
        };
        let host = rest.split('/').next().unwrap_or_default();

        // With a user name alone, the client's git takes the password from the user's helper, or asks for it.
        if self.build.is_none() && !login.contains(':') {
            let user = login.replace('=', "%3D");
            let setting = format!("url.{scheme}://{user}@{host}/.insteadOf={scheme}://{host}/");
            command.args(["-c", &setting]);
            return;
        }

        let (user, password) = login.split_once(':').unwrap_or((login.as_str(), ""));
        for (name, value) in [("SKEP_GIT_USER", user), ("SKEP_GIT_PASSWORD", password)] {
            let mut decoded = Vec::from_iter(percent_decode_str(value));
            // These would end the value in git's protocol.
            decoded.retain(|byte| !b"\0\r\n".contains(byte));
            command.env(name, OsString::from_vec(decoded));
        }
        // The empty value drops the user's helpers.
        for helper in ["", CREDENTIAL_HELPER] {
            let setting = format!("credential.{scheme}://{host}.helper={helper}");
            command.args(["-c", &setting]);
        }
    }

    /// Returns the end of a command's output, which is also the error if it fails.
    fn run(&self, args: &[&str]) -> io::Result<String> {
        let output = File::create(&self.output).map_err(cannot("create", &self.output))?;
        let mut command = self.command();
        command
            .args(args)
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = command.spawn().map_err(|error| {
            let place = if self.build.is_some() {
                "the node"
            } else {
                "this machine"
            };
            io::Error::other(format!("cannot run git: {error}; install it on {place}"))
        })?;
        let status = self.wait(child)?;
        let (mut output, mut end) = (File::open(&self.output)?, Vec::new());
        output.seek(SeekFrom::Start(
            output.metadata()?.len().saturating_sub(OUTPUT_BYTES),
        ))?;
        output.take(OUTPUT_BYTES).read_to_end(&mut end)?;
        let mut text = String::from_utf8_lossy(&end).trim().to_owned();
        if status.success() {
            return Ok(text);
        }
        if let Some(login) = &self.repository.login {
            text = text.replace(&format!("{login}@"), "");
        }
        let reason = text.split_whitespace().collect::<Vec<_>>().join(" ");
        Err(io::Error::other(format!("git failed ({status}): {reason}")))
    }

    fn wait(&self, mut child: Child) -> io::Result<ExitStatus> {
        let Some(waiter) = self.build else {
            return child.wait();
        };
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            if let Err(cancelled) = waiter.wait(async { tokio::time::sleep(POLL).await }) {
                kill_process_group(Pid::from_child(&child), Signal::KILL)?;
                return child.wait().and(Err(cancelled));
            }
        }
    }
}

/// Gives the files the modes that Git records, whatever the umask, and removes Git's own files unless they are kept.
fn normalize(tree: &Path, keeps_git_dir: bool) -> io::Result<()> {
    let mut pending = vec![tree.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(&directory).map_err(cannot("read", &directory))? {
            let entry = entry?;
            let (path, about) = (entry.path(), entry.metadata()?);
            if entry.file_name() == ".git" && !keeps_git_dir {
                skep_fs::tree::remove(&path)?;
            } else if !about.is_symlink() {
                let is_executable = about.permissions().mode() & 0o100 != 0;
                let mode = if is_executable { 0o755 } else { 0o644 };
                fs::set_permissions(&path, Permissions::from_mode(mode))?;
                pending.extend(about.is_dir().then_some(path));
            }
        }
    }
    Ok(())
}
