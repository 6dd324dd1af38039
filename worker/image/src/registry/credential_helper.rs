//! Docker credential helpers: `docker-credential-NAME get|store|erase|list`, driven through their standard streams.
//! Secrets are passed on the standard input, never on the command line. Every call has a timeout.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::json;

/// The message with which a helper reports that it has no credentials.
const NOT_FOUND: &str = "credentials not found";
/// Long enough for a helper that prompts the user to unlock a keyring, or that calls a server.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval for polling the exit status of a helper that has closed its output.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum bytes read from one stream; enough for a list of a few thousand logins.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// Maximum characters of a helper's error output that are shown.
const MAX_ERROR_CHARS: usize = 500;

/// A credential helper, identified by the name after `docker-credential-`.
pub struct CredentialHelper {
    name: String,
    timeout: Duration,
}

#[derive(Deserialize)]
struct StoredCredentials {
    #[serde(rename = "Username")]
    username: String,
    #[serde(rename = "Secret")]
    secret: String,
}

impl CredentialHelper {
    /// The program `docker-credential-NAME` in `PATH`.
    pub fn new(name: &str) -> Self {
        Self::at(format!("docker-credential-{name}"), TIMEOUT)
    }

    /// The program with this name or path.
    pub fn at(name: String, timeout: Duration) -> Self {
        Self { name, timeout }
    }

    /// Returns the name of the executable.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the user name and secret for a server.
    pub fn get(&self, server: &str) -> io::Result<Option<(String, String)>> {
        let Some(out) = self.call("get", server)? else {
            return Ok(None);
        };
        let found: StoredCredentials = serde_json::from_slice(&out).map_err(|error| {
            failed(
                &format!(
                    "{} returned output that is not valid credentials",
                    self.name
                ),
                &error,
            )
        })?;
        let some = !found.username.is_empty() || !found.secret.is_empty();
        Ok(some.then_some((found.username, found.secret)))
    }

    /// Stores a user name and secret for a server.
    pub fn store(&self, server: &str, name: &str, secret: &str) -> io::Result<()> {
        let message = json!({"ServerURL": server, "Username": name, "Secret": secret});
        self.call("store", &message.to_string()).map(|_| ())
    }

    /// Removes a server's credentials, and returns whether there were any.
    pub fn erase(&self, server: &str) -> io::Result<bool> {
        Ok(self.call("erase", server)?.is_some())
    }

    /// Lists the servers that have credentials, spelled as they were stored.
    pub fn list(&self) -> io::Result<Vec<String>> {
        let out = self.call("list", "")?.unwrap_or_default();
        if out.trim_ascii().is_empty() {
            return Ok(Vec::new());
        }
        let names: Option<BTreeMap<String, String>> =
            serde_json::from_slice(&out).map_err(|error| {
                failed(
                    &format!(
                        "{} returned output that is not a valid server list",
                        self.name
                    ),
                    &error,
                )
            })?;
        Ok(names.unwrap_or_default().into_keys().collect())
    }

    /// Runs the helper and returns its output, or `None` if it has no credentials.
    fn call(&self, verb: &str, input: &str) -> io::Result<Option<Vec<u8>>> {
        let name = &self.name;
        let child = Command::new(name)
            .arg(verb)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| {
                failed(
                    &format!(
                        "cannot start {name}, the credential helper named in the configuration"
                    ),
                    &error,
                )
            })?;
        let (status, (out, err)) = self
            .until_ended(child, input)
            .map_err(|error| failed(&format!("{name} {verb}"), &error))?;
        if status.success() {
            return Ok(Some(out));
        }
        let message = [out, err].concat();
        let message = String::from_utf8_lossy(&message);
        if message.contains(NOT_FOUND) {
            return Ok(None);
        }
        let printable = |letter: &char| !letter.is_control() || *letter == '\n';
        let message: String = message
            .trim()
            .chars()
            .filter(printable)
            .take(MAX_ERROR_CHARS)
            .collect();
        let cause = if message.is_empty() {
            status.to_string()
        } else {
            message
        };
        Err(failed(&format!("{name} {verb}"), &cause))
    }

    /// Waits for the helper's exit status and both output streams, and kills it on timeout.
    fn until_ended(
        &self,
        mut child: Child,
        input: &str,
    ) -> io::Result<(ExitStatus, ProcessOutput)> {
        let begin = Instant::now();
        let (sender, output) = mpsc::channel();
        let streams = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let input = input.to_owned();
        thread::spawn(move || sender.send(communicate(streams, &input)));
        let late = || {
            io::Error::other(format!(
                "it did not exit within {:?} and was killed",
                self.timeout
            ))
        };
        let output = output
            .recv_timeout(self.timeout)
            .unwrap_or_else(|_| Err(late()));
        let ended = output.and_then(|output| {
            loop {
                if let Some(status) = child.try_wait()? {
                    return Ok((status, output));
                }
                if begin.elapsed() > self.timeout {
                    return Err(late());
                }
                thread::park_timeout(POLL_INTERVAL);
            }
        });
        if ended.is_err() {
            // It may have exited in the meantime.
            drop(child.kill());
            drop(child.wait());
        }
        ended
    }
}

fn failed(what: &str, cause: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("{what}: {cause}"))
}

/// A helper's standard output and standard error.
type ProcessOutput = (Vec<u8>, Vec<u8>);
type Streams = (Option<ChildStdin>, Option<ChildStdout>, Option<ChildStderr>);

fn communicate((stdin, out, err): Streams, input: &str) -> io::Result<ProcessOutput> {
    let err = thread::spawn(move || read_limited(err));
    let out = thread::spawn(move || read_limited(out));
    if let Some(mut stdin) = stdin {
        // If the helper does not read its input, its exit code decides.
        drop(stdin.write_all(input.as_bytes()));
    }
    let ended = || io::Error::other("cannot read its output");
    let out = out.join().map_err(|_| ended())??;
    let err = err.join().map_err(|_| ended())??;
    Ok((out, err))
}

fn read_limited(stream: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let Some(stream) = stream else {
        return Ok(bytes);
    };
    stream.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length >= MAX_OUTPUT_BYTES) {
        return Err(io::Error::other(format!(
            "it wrote more than {MAX_OUTPUT_BYTES} bytes and was killed"
        )));
    }
    Ok(bytes)
}
