//! Registry client: resolves image names, and downloads and uploads image content.
//!
//! Supports OCI distribution 1.1 and Docker Registry v2, which differ only in media types. The store verifies all
//! content, so nothing here trusts a digest that a server reports.

mod auth;
mod certificates;
mod client;
mod credential_helper;
mod error;
mod failures;
mod known;
mod login;
mod node_logins;
mod push;
mod redirect;
mod request;
mod resolve;
mod session;
mod settings;
mod source;
mod token;
mod upload;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use crate::reference::{DEFAULT_REGISTRY, Reference, ReferenceError, normal};
pub use auth::RegistryAuth;
pub use certificates::{client_identity, server_verifier};
pub use credential_helper::CredentialHelper;
pub use error::RegistryError;
pub use login::LoggedIn;
pub use push::Pushed;
pub use resolve::Resolved;
pub use settings::{RegistrySettings, SettingsError};
pub use source::RegistrySource;
pub use upload::{UploadState, Uploads};

use auth::Tokens;
use client::Clients;
use known::KnownManifests;
use node_logins::NodeLogins;
use parking_lot::Mutex;
use settings::Endpoint;

/// How long an unreachable endpoint is tried last.
const DEMOTION_TIME: Duration = Duration::from_secs(30);

/// The client for all registries. Clones share connections and tokens.
#[derive(Clone)]
pub struct Registries {
    inner: Arc<Inner>,
}

struct Inner {
    settings: RegistrySettings,
    clients: Clients,
    tokens: Tokens,
    node_logins: NodeLogins,
    known: KnownManifests,
    /// Base URLs that were unreachable, and until when they are tried last.
    shunned: Mutex<BTreeMap<String, Instant>>,
}

impl fmt::Debug for Registries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registries")
            .field("settings", &self.inner.settings)
            .finish_non_exhaustive()
    }
}

impl Default for Registries {
    fn default() -> Self {
        Self::new(RegistrySettings::default(), BTreeMap::new())
    }
}

impl Registries {
    /// Creates a client, which does not connect yet. A pull that a registry refuses is repeated with the login from that
    /// registry's helper.
    pub fn new(settings: RegistrySettings, helpers: BTreeMap<String, CredentialHelper>) -> Self {
        // The HTTP client uses the process-wide crypto provider and panics if none is installed.
        skep_proto::channel::install_provider();
        Self {
            inner: Arc::new(Inner {
                settings,
                clients: Clients::default(),
                tokens: Tokens::default(),
                node_logins: NodeLogins::new(helpers),
                known: KnownManifests::default(),
                shunned: Mutex::default(),
            }),
        }
    }

    /// Returns a registry's endpoints, with recently unreachable ones last.
    fn endpoints(&self, registry: &str) -> Vec<Endpoint> {
        let mut found = self.inner.settings.endpoints(registry);
        let mut shunned = self.inner.shunned.lock();
        let now = Instant::now();
        shunned.retain(|_, until| now < *until);
        found.sort_by_key(|endpoint| shunned.contains_key(&endpoint.base));
        found
    }

    fn shun(&self, endpoint: &Endpoint) {
        let mut shunned = self.inner.shunned.lock();
        if let Some(until) = Instant::now().checked_add(DEMOTION_TIME) {
            shunned.insert(endpoint.base.clone(), until);
        }
    }

    /// Records an interrupted response. A mirror is then tried last for a while, since its registry has the rest.
    fn broke_off(&self, endpoint: &Endpoint) {
        if endpoint.mirror {
            self.shun(endpoint);
        }
    }
}

#[cfg(test)]
mod credentials_tests;
#[cfg(test)]
mod fake;
#[cfg(test)]
mod forms_tests;
#[cfg(test)]
mod mirror_tests;
#[cfg(test)]
mod push_tests;
#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod tests;
