//! The output of `skep service inspect`.

use std::collections::BTreeMap;

use anyhow::Context;
use serde::Serialize;
use skep_proto::service::Service;
use skep_proto::wire;

use super::networks::NetworkNames;
use super::options::typed;
use crate::commands::rows::{ServiceRow, time};

/// The details of a service, for `inspect`.
#[derive(Serialize, Debug)]
pub(crate) struct ServiceDetails {
    /// The fields that lists show.
    #[serde(flatten)]
    pub row: ServiceRow,
    /// The Raft log index of its last change.
    pub version: u64,
    /// The revision of its spec.
    pub revision: u64,
    /// The creation time, in RFC 3339.
    pub created: String,
    /// When its spec last changed, RFC 3339.
    pub updated: String,
    /// The status message of its last update.
    pub update_message: String,
    /// The requested number of replicas.
    pub replicas: u32,
    /// The digest that every replica runs.
    pub digest: Option<String>,
    /// Its non-default options, in command-line form: `env A=1`.
    pub options: Vec<String>,
    /// Its VIPs by network.
    pub vips: BTreeMap<String, String>,
}

impl ServiceDetails {
    /// Converts an entry from a manager, with network names from `names`.
    ///
    /// # Errors
    /// Fails if the entry is malformed.
    pub(crate) fn read(entry: wire::ServiceEntry, names: &NetworkNames) -> anyhow::Result<Self> {
        let service = Service::try_from(
            entry
                .service
                .clone()
                .context("the response has no service")?,
        )?;
        let spec = &service.spec;
        Ok(Self {
            row: ServiceRow::read(entry)?,
            version: service.version,
            revision: service.revision,
            created: time(service.created),
            updated: time(service.updated),
            update_message: (service.update.as_ref())
                .map_or_else(String::new, |update| update.message.clone()),
            replicas: spec.mode.replicas().unwrap_or_default(),
            digest: (spec.task.container.image.digest).map(|digest| digest.to_string()),
            options: (typed(spec, names).iter())
                .map(|(name, value)| format!("{name} {value}").trim_end().to_owned())
                .collect(),
            vips: service
                .vips
                .iter()
                .map(|(net, vip)| (names.name(*net), vip.to_string()))
                .collect(),
        })
    }
}
