//! A node's own logins, from Docker's credential helpers. A pull uses one if its own is missing or refused.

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

struct Source {
    helper: Arc<CredentialHelper>,
    last: Mutex<Option<(Instant, RegistryAuth)>>,
}

impl NodeLogins {
    pub(super) fn new(helpers: BTreeMap<String, CredentialHelper>) -> Self {
        let mut sources = BTreeMap::new();
        for (registry, helper) in helpers {
            let source = Source {
                helper: Arc::new(helper),
                last: Mutex::default(),
            };
            sources.insert(normal(&registry).to_owned(), source);
        }
        Self(sources)
    }

    pub(super) async fn get(&self, registry: &str) -> io::Result<Option<RegistryAuth>> {
        let Some(source) = self.0.get(registry) else {
            return Ok(None);
        };
        let mut last = source.last.lock().await;
        last.take_if(|(at, _)| at.elapsed() >= REUSED_FOR);

        if last.is_none() {
            // Docker's name for its default registry.
            let server = if registry == DEFAULT_REGISTRY {
                "https://index.docker.io/v1/"
            } else {
                registry
            };
            let server = server.to_owned();
            let helper = Arc::clone(&source.helper);
            let found = tokio::task::spawn_blocking(move || helper.get(&server)).await??;
            *last = found.map(|(username, secret)| (Instant::now(), login(username, secret)));
        }
        Ok(last.as_ref().map(|(_, login)| login.clone()))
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
