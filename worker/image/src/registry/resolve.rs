//! Resolves a tag to its digest and platforms.

use reqwest::Method;
use serde::Deserialize;
use skep_proto::image::Digest;
use skep_proto::spec::Platform;

use super::super::blob::digest_of;
use super::super::config::{Document, ImageConfig};
use super::super::error::ImageError;
use super::super::manifest;
use super::super::retry::RetryBudget;
use super::Registries;
use super::auth::RegistryAuth;
use super::error::RegistryError;
use super::request::{RegistryRequest, accept, wrong};
use crate::reference::Reference;

/// All supported manifest media types. Some registries convert a type that is not accepted.
pub(super) const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json";

/// Maximum size of a response that is read into memory.
pub(super) const MAX_RESPONSE: usize = 8 << 20;
/// Maximum number of tags suggested when a tag does not exist.
const SHOWN_TAGS: usize = 10;

/// What an image name currently resolves to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resolved {
    /// Digest of the index, or of the manifest if there is no index.
    pub digest: Digest,
    /// The platforms it has an image for; empty if unspecified.
    pub platforms: Vec<Platform>,
    /// The document itself.
    pub document: Vec<u8>,
}

fn malformed(image: &Reference, reason: String) -> RegistryError {
    RegistryError::Wrong {
        registry: image.registry.clone(),
        what: format!("image {}:{}", image.repository, image.tag),
        reason,
    }
}

impl Registries {
    /// Resolves an image name at its registry.
    ///
    /// # Errors
    /// The error names the cause and the next step.
    pub async fn resolve(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
    ) -> Result<Resolved, RegistryError> {
        let (known, mut budget) = (&self.inner.known, RetryBudget::new());
        let _turn = known.turn(image).await;
        if known.has_repository(image)
            && let Some(digest) = self.current_digest(image, auth, &mut budget).await?
            && let Some(resolved) = known.get(image, digest)
        {
            return Ok(resolved);
        }

        let resolved = self.fetch_manifest(image, auth, &mut budget).await?;
        known.put(image, &resolved);
        Ok(resolved)
    }

    /// Asks for the digest alone. Returns `None` if only a GET can tell, or can say why the registry refuses.
    async fn current_digest(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
        budget: &mut RetryBudget,
    ) -> Result<Option<Digest>, RegistryError> {
        let request = RegistryRequest {
            method: Method::HEAD,
            path: format!("manifests/{}", image.wanted()),
            what: format!("image {}:{}", image.repository, image.tag),
            image,
            auth,
            headers: accept(MANIFESTS),
        };
        let response = match self.ask(&request).await {
            Ok((_, response)) => response,
            // The GET counts as the retry.
            Err(
                error @ (RegistryError::Unreachable { .. }
                | RegistryError::Busy { status: 429, .. }),
            ) => {
                let may_retry = budget.wait_to_retry(error.again()).await;
                return if may_retry { Ok(None) } else { Err(error) };
            }
            Err(_) => return Ok(None),
        };

        let header = response.headers().get("docker-content-digest");
        let digest = header.and_then(|value| value.to_str().ok()?.parse::<Digest>().ok());
        Ok(digest.filter(|digest| image.digest.is_none_or(|wanted| wanted == *digest)))
    }

    async fn fetch_manifest(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
        budget: &mut RetryBudget,
    ) -> Result<Resolved, RegistryError> {
        let request = RegistryRequest {
            method: Method::GET,
            path: format!("manifests/{}", image.wanted()),
            what: format!("image {}:{}", image.repository, image.tag),
            image,
            auth,
            headers: accept(MANIFESTS),
        };
        let document = match self.read(&request, MAX_RESPONSE, budget).await {
            Err(RegistryError::Absent { registry, what, .. }) => {
                let there_is = self.tags(image, auth, budget).await;
                return Err(RegistryError::Absent {
                    registry,
                    what,
                    there_is,
                });
            }
            other => other?.to_vec(),
        };
        let digest = digest_of(&document);
        if image.digest.is_some_and(|wanted| wanted != digest) {
            return Err(wrong(&request, &format!("its content has digest {digest}")));
        }
        let platforms = self.platforms(image, auth, &document, budget).await?;
        Ok(Resolved {
            digest,
            platforms,
            document,
        })
    }

    /// Checks that a digest is still available.
    ///
    /// # Errors
    /// Fails with the reason why it is not.
    pub async fn check(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
    ) -> Result<(), RegistryError> {
        let request = RegistryRequest {
            method: Method::HEAD,
            path: format!("manifests/{}", image.wanted()),
            what: format!("image {}@{}", image.repository, image.wanted()),
            image,
            auth,
            headers: accept(MANIFESTS),
        };
        let response = self
            .read(&request, MAX_RESPONSE, &mut RetryBudget::new())
            .await;
        response.map(|_| ())
    }

    /// Returns how an image is run, without its layers. Of an index it reads this machine's image, or else the first.
    ///
    /// # Errors
    /// The error names the cause and the next step.
    pub async fn configuration(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
    ) -> Result<ImageConfig, RegistryError> {
        let invalid = |error: ImageError| malformed(image, error.to_string());
        let mut document = self.resolve(image, auth).await?.document;
        if manifest::is_index(&document).map_err(invalid)? {
            let index = manifest::read_index("the index", &document).map_err(invalid)?;
            let entry = manifest::choose("the image", &index)
                .or_else(|error| index.manifests().first().ok_or(error));
            let digest = entry.and_then(manifest::digest_of).map_err(invalid)?;
            document = self.resolve(&image.at(digest), auth).await?.document;
        }

        let mut budget = RetryBudget::new();
        let config = self
            .config_document(image, auth, &document, &mut budget)
            .await?;
        Ok(Document::read(&config).map_err(invalid)?.config)
    }

    /// Downloads and verifies the configuration that a manifest names.
    async fn config_document(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
        manifest: &[u8],
        budget: &mut RetryBudget,
    ) -> Result<Vec<u8>, RegistryError> {
        let read = manifest::Manifest::read(manifest);
        let digest = read
            .map_err(|error| malformed(image, error.to_string()))?
            .config
            .digest;
        let request = RegistryRequest {
            method: Method::GET,
            path: format!("blobs/{digest}"),
            what: format!(
                "the configuration of image {}:{}",
                image.repository, image.tag
            ),
            image,
            auth,
            headers: accept("*/*"),
        };
        let config = self.read(&request, MAX_RESPONSE, budget).await?;
        if digest_of(&config) != digest {
            return Err(wrong(&request, "its content has a different digest"));
        }
        Ok(config.to_vec())
    }

    async fn platforms(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
        document: &[u8],
        budget: &mut RetryBudget,
    ) -> Result<Vec<Platform>, RegistryError> {
        let understood = |reason: String| malformed(image, reason);
        if manifest::is_index(document).map_err(|error| understood(error.to_string()))? {
            let index = manifest::read_index("the index", document);
            let index = index.map_err(|error| understood(error.to_string()))?;
            return Ok(manifest::platforms(&index));
        }
        let config = self.config_document(image, auth, document, budget).await?;
        #[derive(Deserialize)]
        struct Machine {
            #[serde(default)]
            os: String,
            #[serde(default)]
            architecture: String,
        }
        let machine: Machine =
            serde_json::from_slice(&config).map_err(|error| understood(error.to_string()))?;
        Ok(
            match machine.os.is_empty() || machine.architecture.is_empty() {
                true => Vec::new(),
                false => vec![Platform {
                    os: machine.os,
                    arch: machine.architecture,
                }],
            },
        )
    }

    /// Returns a message suffix that lists the existing tags, for a tag that was not found.
    async fn tags(
        &self,
        image: &Reference,
        auth: Option<&RegistryAuth>,
        budget: &mut RetryBudget,
    ) -> String {
        #[derive(Deserialize)]
        struct Tags {
            tags: Option<Vec<String>>,
        }
        let request = RegistryRequest {
            method: Method::GET,
            path: format!("tags/list?n={}", SHOWN_TAGS + 1),
            what: "tags".to_owned(),
            image,
            auth,
            headers: accept("application/json"),
        };
        let bytes = match self.read(&request, MAX_RESPONSE, budget).await {
            Err(RegistryError::Absent { .. }) => {
                return format!("; it has no repository {}", image.repository);
            }
            Err(_) => return String::new(),
            Ok(bytes) => bytes,
        };
        let tags = serde_json::from_slice::<Tags>(&bytes)
            .ok()
            .and_then(|tags| tags.tags);
        let mut tags = tags.unwrap_or_default();
        // Registries return tags in any order.
        tags.sort();
        if tags.is_empty() {
            return format!("; {} has no tags", image.repository);
        }
        let more = if tags.len() > SHOWN_TAGS { ", …" } else { "" };
        let shown: Vec<&str> = tags.iter().take(SHOWN_TAGS).map(String::as_str).collect();
        format!("; {} has {}{more}", image.repository, shown.join(", "))
    }
}
