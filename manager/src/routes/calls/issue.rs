//! Gets a certificate from its issuer.

use skep_proto::file::Content;
use skep_proto::route::Issuer;
use skep_proto::time::WallTime;
use tonic::Status;

use super::acme::Acme;
use super::{INTERNAL_CA, RouteCalls};
use crate::decision::{OrderError, Output};
use crate::routes::pem;
use crate::state::{Issued, RouteOperation};

impl RouteCalls {
    /// Makes one attempt. Its failure is part of the output, because it has to be recorded.
    pub(crate) async fn issue(&self, host: &str, issuer: &Issuer) -> Result<Output, Status> {
        let result = self.obtain(host, issuer).await;
        match &result {
            Ok(_) => tracing::info!(host, "got a certificate"),
            Err(error) => tracing::warn!(host, error = error.reason, "cannot get a certificate"),
        }
        Ok(Output::Certificate(result))
    }

    async fn obtain(&self, host: &str, issuer: &Issuer) -> Result<Issued, OrderError> {
        let check = |pem| pem::check(host, pem, WallTime::now());
        Ok(match issuer {
            Issuer::Acme => check(Acme::order(self, host).await?)?,
            Issuer::Secret(chain, key) => {
                let (state, mut parts) = (self.store.stale(), Vec::new());
                for name in [chain].into_iter().chain(key) {
                    let (_, content) = state
                        .secret_named(name)
                        .ok_or_else(|| format!("the secret {name} does not exist"))?;
                    // Each secret has its own encoding.
                    parts.push(pem::normalized(content.bytes()));
                }
                check(Content::new(parts.concat().into()))
                    .map_err(|why| format!("secret {chain}: {why}"))?
            }
            _ => check(pem::sign(&self.root().await?, host).map_err(|error| error.to_string())?)?,
        })
    }

    async fn root(&self) -> Result<Content, String> {
        let stored = || {
            self.store
                .stale()
                .route_key(INTERNAL_CA)
                .map(|(_, root)| root.clone())
        };
        if let Some(root) = stored() {
            return Ok(root);
        }

        let root = pem::new_root().map_err(|error| error.to_string())?;
        let put = RouteOperation::PutKey(INTERNAL_CA.to_owned(), 0, root.clone());
        match self.store_key(put).await {
            Ok(()) => Ok(root),
            // Another attempt may have been first.
            Err(why) => stored().ok_or_else(|| format!("cannot store the internal CA: {why}")),
        }
    }
}
