//! A node's own logins, from Docker's credential helpers. A pull uses one if it is refused or rate-limited.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use super::{CredentialHelper, DEFAULT_REGISTRY, RegistryAuth, normal};

/// The layers of one pull share a call of the helper. Tokens last much longer.
const REUSED_FOR: Duration = Duration::from_secs(30);

/// By registry.
#[derive(Default)]
pub(super) struct NodeLogins(BTreeMap<String, Source>);

pub(super) struct Source {
    /// The name under which the helper knows the registry.
    server: String,
    helper: Arc<CredentialHelper>,
    last: Mutex<Option<(Instant, RegistryAuth)>>,
}

impl NodeLogins {
    pub(super) fn new(helpers: BTreeMap<String, CredentialHelper>) -> Self {
        let mut sources = BTreeMap::new();
        for (registry, helper) in helpers {
            let registry = normal(&registry);
            // Docker's name for its default registry.
            let server = if registry == DEFAULT_REGISTRY {
                "https://index.docker.io/v1/"
            } else {
                registry
            };
            let source = Source {
                server: server.to_owned(),
                helper: Arc::new(helper),
                last: Mutex::default(),
            };
            sources.insert(registry.to_owned(), source);
        }
        Self(sources)
    }

    pub(super) fn of(&self, registry: &str) -> Option<&Source> {
        self.0.get(registry)
    }
}

impl Source {
    pub(super) fn program(&self) -> &str {
        self.helper.name()
    }

    /// Fails also if the helper has no login: that of Amazon ECR reports each of its failures so.
    pub(super) async fn login(&self) -> io::Result<RegistryAuth> {
        let mut last = self.last.lock().await;
        if let Some((_, own)) = last.as_ref().filter(|(at, _)| at.elapsed() < REUSED_FOR) {
            return Ok(own.clone());
        }

        let server = self.server.clone();
        let helper = Arc::clone(&self.helper);
        let found = tokio::task::spawn_blocking(move || helper.get(&server)).await??;
        let (username, secret) = found.ok_or_else(|| {
            io::Error::other(format!(
                "{} has returned no login for {}, and its own log may say why",
                self.program(),
                self.server
            ))
        })?;
        let own = login(username, secret);
        *last = Some((Instant::now(), own.clone()));
        Ok(own)
    }
}

fn login(username: String, secret: String) -> RegistryAuth {
    if username == "<token>" {
        return RegistryAuth {
            identity_token: secret,
            ..RegistryAuth::default()
        };
    }
    RegistryAuth {
        username,
        password: secret,
        identity_token: String::new(),
    }
}
