//! A user's command or webhook. `present` and `cleanup` are the calls of lego's providers `exec` and `httpreq`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::IpAddr;
use std::os::unix::fs::FileExt;
use std::process::Stdio;
use std::time::Duration;

use reqwest::Url;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::Serialize;
use tokio::process::Command;
use tokio::time::timeout;

use super::{Text, Variables};
use crate::routes::calls::dns::DnsError;
use crate::web;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(super) struct Script {
    target: Target,
    /// It derives the record of a challenge itself.
    is_raw: bool,
}

enum Target {
    Command(String, BTreeMap<String, String>),
    Webhook {
        client: reqwest::Client,
        url: Url,
        login: Option<(String, String)>,
    },
}

#[derive(Serialize)]
#[serde(untagged)]
enum Request<'a> {
    Text {
        fqdn: String,
        value: &'a str,
    },
    Raw {
        domain: &'a str,
        token: &'a str,
        #[serde(rename = "keyAuth")]
        authorization: &'a str,
    },
    Addresses {
        fqdn: String,
        ttl: u32,
        addresses: Vec<String>,
    },
}

impl Request<'_> {
    fn into_arguments(self) -> Vec<String> {
        match self {
            Self::Text { fqdn, value } => vec![fqdn, value.to_owned()],
            Self::Raw {
                domain,
                token,
                authorization,
            } => ["--", domain, token, authorization]
                .map(str::to_owned)
                .into(),
            Self::Addresses {
                fqdn,
                ttl,
                addresses,
            } => [vec![fqdn, ttl.to_string()], addresses].concat(),
        }
    }
}

impl Script {
    pub fn command(variables: &Variables) -> Result<Self, DnsError> {
        let path = variables.require(&["EXEC_PATH"])?;
        if !path.starts_with('/') {
            return Err(DnsError("EXEC_PATH must be an absolute path".to_owned()));
        }
        Ok(Self {
            target: Target::Command(path.to_owned(), variables.0.clone()),
            is_raw: variables.get(&["EXEC_MODE"]) == Some("RAW"),
        })
    }

    pub async fn webhook(variables: &Variables) -> Result<Self, DnsError> {
        let url = Url::parse(variables.require(&["HTTPREQ_ENDPOINT"])?).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or_else(|| DnsError("HTTPREQ_ENDPOINT is not an HTTP URL".to_owned()))?;
        let client = web::client(&url, REQUEST_TIMEOUT).await;
        let user = variables.get(&["HTTPREQ_USERNAME"]).map(str::to_owned);
        Ok(Self {
            target: Target::Webhook {
                client: client.map_err(|error| DnsError::of("create an HTTP client", &*error))?,
                url,
                login: user.zip(variables.get(&["HTTPREQ_PASSWORD"]).map(str::to_owned)),
            },
            is_raw: variables.get(&["HTTPREQ_MODE"]) == Some("RAW"),
        })
    }

    pub async fn change_text(&self, action: &str, text: &Text) -> Result<(), DnsError> {
        let request = match text.authorization.split_once('.') {
            _ if !self.is_raw => Request::Text {
                fqdn: format!("{}.", text.name),
                value: &text.value,
            },
            Some((token, _)) => Request::Raw {
                domain: text.host.trim_prefix("*."),
                token,
                authorization: &text.authorization,
            },
            None => {
                return Err(DnsError(
                    "the mode RAW works only for certificates".to_owned(),
                ));
            }
        };
        self.call(action, request).await
    }

    pub async fn set_addresses(
        &self,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
    ) -> Result<(), DnsError> {
        let request = Request::Addresses {
            fqdn: format!("{name}."),
            ttl,
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        self.call("set", request).await
    }

    async fn call(&self, action: &str, request: Request<'_>) -> Result<(), DnsError> {
        let (client, mut url, login) = match &self.target {
            Target::Command(path, variables) => {
                let arguments = request.into_arguments();
                return run(Command::new(path)
                    .arg(action)
                    .args(arguments)
                    .envs(variables))
                .await;
            }
            Target::Webhook { client, url, login } => (client, url.clone(), login),
        };
        url.set_path(&format!("{}/{action}", url.path().trim_suffix('/')));
        let mut request = web::with_json(client.post(url), &request);
        if let Some((user, password)) = login {
            request = request.basic_auth(user, Some(password));
        }
        let response = web::send(request, MAX_RESPONSE_BYTES).await;
        let response = response.map_err(|error| DnsError::of("call the webhook", &*error))?;
        response.status().is_success().ok_or_else(|| {
            let body = String::from_utf8_lossy(response.body());
            DnsError(format!(
                "the webhook responded with {}: {}",
                response.status(),
                body.trim()
            ))
        })
    }
}

/// Runs a user's program on this manager. The error has the last line of its output.
pub(in crate::routes::calls::dns) async fn run(command: &mut Command) -> Result<(), DnsError> {
    let path = command.as_std().get_program().display().to_string();
    let failed =
        |error: std::io::Error| DnsError::of(format_args!("run {path} on the leader"), &error);
    // A pipe would stay open for as long as a child that the program has left behind.
    let output = memfd_create("output", MemfdFlags::CLOEXEC);
    let output = File::from(output.map_err(|error| failed(error.into()))?);
    let child = command
        .stdin(Stdio::null())
        .stdout(output.try_clone().map_err(failed)?)
        .stderr(output.try_clone().map_err(failed)?)
        .process_group(0)
        .spawn();
    let mut child = child.map_err(failed)?;
    let mut group = ProcessGroup(child.id());
    let Ok(status) = timeout(COMMAND_TIMEOUT, child.wait()).await else {
        return Err(DnsError(format!(
            "{path} did not end within {COMMAND_TIMEOUT:?}"
        )));
    };
    group.0 = None;
    let status = status.map_err(failed)?;
    if status.success() {
        return Ok(());
    }

    let mut tail = vec![0; MAX_RESPONSE_BYTES];
    let start = output
        .metadata()
        .map_err(failed)?
        .len()
        .saturating_sub(tail.len() as u64);
    let length = output.read_at(&mut tail, start).map_err(failed)?;
    let text = String::from_utf8_lossy(&tail[..length]);
    let line = text
        .trim()
        .lines()
        .next_back()
        .unwrap_or("it printed nothing");
    Err(DnsError(format!("{path} failed ({status}): {line}")))
}

/// Kills a program with its children when its call is cancelled, so that it cannot undo what the next call does.
struct ProcessGroup(Option<u32>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        use rustix::process::{Pid, Signal, kill_process_group};

        if let Some(group) = self.0.and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
