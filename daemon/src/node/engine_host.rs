//! What the Docker Engine API needs from this machine besides the gRPC services.

use anyhow::Context;
use futures_util::future::BoxFuture;
use skep_engine_api::{Addresses, Host, NodeAddresses};
use skep_proto::image::{Digest, RegistryAuth};
use skep_proto::spec::Platform;

use super::state::Node;
use crate::listen_addr::{self, AddressArgs, host_port};

impl Host for Node {
    fn refused(&self, identity: &tonic::Extensions, request: String) -> BoxFuture<'_, ()> {
        let caller = identity.get::<crate::caller::Caller>().cloned();
        Box::pin(async move {
            if let Some(caller) = caller {
                self.audit.refused(&caller.text().await, &request);
            }
        })
    }

    fn addresses(&self, written: Addresses) -> BoxFuture<'_, anyhow::Result<NodeAddresses>> {
        Box::pin(async move {
            let parse = |field: &'static str, text: Option<String>| {
                let parsed = text.as_deref().map(host_port).transpose();
                parsed.map_err(anyhow::Error::msg).context(field)
            };
            let args = AddressArgs {
                advertise_addr: parse("AdvertiseAddr", written.advertise)?,
                listen_addr: parse("ListenAddr", written.listen)?,
                data_path_addr: parse("DataPathAddr", written.data_path)?,
                ..AddressArgs::default()
            };
            let (advertise, listen) = listen_addr::read(&args)?;
            let mut managers = Vec::new();
            for manager in &written.managers {
                managers.extend(listen_addr::resolve(manager).await?);
            }
            Ok(NodeAddresses {
                advertise,
                listen,
                data_path: listen_addr::data_path(&args)?,
                managers,
            })
        })
    }

    fn resolve_image(
        &self,
        image: String,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'_, anyhow::Result<(Digest, Vec<Platform>)>> {
        Box::pin(async move {
            let found = self.resolver().resolve(&image, auth.as_ref()).await?;
            Ok((found.digest, found.platforms))
        })
    }
}
