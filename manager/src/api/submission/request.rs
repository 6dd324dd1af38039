//! Reads the desired state of a stack from its messages.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::file::{Content, FileId, FileSpec};
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::limits::STACK_EXPANDED;
use skep_proto::network::NetworkSpec;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire::planned_change::Change;
use skep_proto::wire::{self, WireError};
use tonic::{Status, Streaming};

use crate::access::PlannedUses;
use crate::api::images::{ImageOptions, image_options};
use crate::api::rpc::spec;
use crate::rpc::{errors, limits};

/// Each part has the position of its message.
#[derive(Default)]
pub(super) struct Submission {
    pub stack: String,
    pub release: Vec<u8>,
    /// The names that the audit log has for this request.
    pub references: BTreeSet<String>,
    /// The stack whose images are taken as they are, if any.
    pub images_from: String,
    pub uses: PlannedUses,
    pub removals: Vec<(u32, ServiceId)>,
    pub networks: Vec<(u32, NetworkId, NetworkSpec)>,
    pub files: Vec<WantedFile>,
    pub services: Vec<WantedService>,
}

pub(super) struct WantedFile {
    pub index: u32,
    pub id: FileId,
    pub spec: FileSpec,
    pub content: Content,
}

/// `control.proto` describes the fields.
pub(super) struct WantedService {
    pub index: u32,
    pub spec: ServiceSpec,
    pub image: ImageOptions,
    pub base: Option<u64>,
    pub follows_tag: bool,
    pub awaits: Vec<String>,
    pub is_migration: bool,
    pub retries: u32,
    pub retry_delay: Duration,
    pub keeps_files: bool,
    pub is_unbuilt: bool,
    pub warnings: Vec<String>,
}

impl Submission {
    /// Returns `None` unless the first message names the stack.
    pub async fn read(
        mut messages: Streaming<wire::PlannedChange>,
    ) -> Result<Option<Self>, Status> {
        let Some(Change::Start(start)) = messages.message().await?.and_then(|first| first.change)
        else {
            return Ok(None);
        };
        let mut submission = Self {
            stack: start.stack,
            release: start.release,
            images_from: start.images_from,
            uses: PlannedUses {
                build_tags: start.build_tags,
                build_networks: start.build_networks,
                build_bases: start.build_bases,
                missing_networks: start.missing_networks,
                missing_secrets: start.missing_secrets,
                missing_configs: start.missing_configs,
            },
            references: BTreeSet::from_iter(start.references),
            ..Self::default()
        };

        let mut index = 0;
        let mut size = 0;
        while let Some(message) = messages.message().await? {
            size += size_of::<WantedService>() + prost::Message::encoded_len(&message);
            limits::check(STACK_EXPANDED, "changes", size)?;
            index += 1;
            submission.add(index, message.change)?;
        }
        Ok(Some(submission))
    }

    fn add(&mut self, index: u32, change: Option<Change>) -> Result<(), Status> {
        let malformed = |error: WireError| errors::malformed(&error);
        match change {
            Some(Change::RemoveService(id)) => self
                .removals
                .push((index, wire::id(&id, "id").map_err(malformed)?)),
            Some(Change::Network(network)) => {
                let id = wire::id(&network.id, "id").map_err(malformed)?;
                self.networks.push((index, id, spec(network.spec)?));
            }
            Some(Change::File(file)) => self.files.push(WantedFile {
                index,
                id: wire::message(file.id, "id").map_err(malformed)?,
                spec: spec(file.spec)?,
                content: Content::new(file.content),
            }),
            Some(Change::Service(service)) => {
                let migration = service.migration.unwrap_or_default();
                self.services.push(WantedService {
                    index,
                    spec: spec(service.spec)?,
                    image: image_options(
                        service.registry_auth,
                        wire::RegistryAuthFrom::Spec,
                        service.no_resolve_image,
                    )?,
                    base: service.revision,
                    follows_tag: service.follows_tag,
                    awaits: service.awaits,
                    is_migration: service.migration.is_some(),
                    retries: migration.retries,
                    retry_delay: Duration::from_millis(migration.retry_delay_ms),
                    keeps_files: service.keeps_files,
                    is_unbuilt: service.is_unbuilt && self.release.is_empty(),
                    warnings: Vec::from_iter(
                        Some(service.warning).filter(|warning| !warning.is_empty()),
                    ),
                });
            }
            Some(Change::Start(_)) | None => {
                return Err(Status::invalid_argument(
                    "this manager does not know a kind of change",
                ));
            }
        }
        Ok(())
    }
}
