//! Recovery from an expired node certificate: a manager signs its own new certificate, a worker rejoins with a join
//! token.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use futures_util::FutureExt;
use skep_proto::channel::Credentials;
use skep_worker::identity::LocalSigner;

use super::state::{Active, IDENTITY_MISSING, Joined, Node, Phase};
use crate::joining;

impl Node {
    /// Returns a callback that signs a certificate with the manager running on this node at the time of the call, if
    /// any.
    pub(super) fn itself(self: &Arc<Self>) -> LocalSigner {
        let node = Arc::clone(self);
        Arc::new(move |held| {
            let node = Arc::clone(&node);
            async move { node.sign_itself(&held).await }.boxed()
        })
    }

    async fn sign_itself(&self, credentials: &Credentials) -> Option<Credentials> {
        let phase = self.phase.lock().await;
        let Phase::Active(active) = &*phase else {
            return None;
        };
        match active.manager.as_ref()?.sign_itself(credentials) {
            Ok(signed) => Some(signed),
            Err(error) => {
                tracing::warn!(%error, "this manager cannot sign its own new certificate");
                None
            }
        }
    }

    /// Replaces this node's expired certificate using a join token. Running containers are not affected.
    pub(super) async fn come_back(
        &self,
        active: &mut Active,
        token: &str,
        managers: &[SocketAddr],
    ) -> anyhow::Result<Joined> {
        let held = self.home.load()?.context(IDENTITY_MISSING)?;
        let granted = joining::request_rejoin(token, managers, &held).await?;
        self.home.store(&granted.credentials)?;
        active.identity.replace(&granted.credentials)?;
        Ok(Joined {
            node: granted.node,
            cluster: granted.cluster,
            role: granted.role,
        })
    }
}
