//! Downloads the content of one image from its registry.

use std::io;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::StreamExt;
use reqwest::header::{CONTENT_RANGE, HeaderValue, RANGE};
use reqwest::{Method, Response, StatusCode};
use skep_proto::image::Digest;

use super::super::fetch::{BlobStream, ContentRef, Source};
use super::Registries;
use super::auth::RegistryAuth;
use super::client::chain;
use super::request::{RegistryRequest, accept};
use super::resolve::MANIFESTS;
use crate::reference::Reference;

/// An image's content, from its registry or one of its mirrors.
#[derive(Clone, Debug)]
pub struct RegistrySource {
    registries: Registries,
    image: Reference,
    auth: Option<RegistryAuth>,
}

impl Registries {
    /// Returns a source for an image's content.
    pub fn source(&self, image: Reference, auth: Option<RegistryAuth>) -> RegistrySource {
        RegistrySource {
            registries: self.clone(),
            image,
            auth,
        }
    }
}

impl RegistrySource {
    async fn stream(&self, content: ContentRef, offset: u64) -> io::Result<BlobStream> {
        if let (ContentRef::Manifest(digest), 0) = (content, offset)
            && let Some(known) = self.registries.inner.known.get(&self.image, digest)
        {
            let document = Bytes::from(known.document);
            return Ok(futures_util::stream::iter([Ok(document)]).boxed());
        }

        let (path, mut headers) = match content {
            ContentRef::Manifest(digest) => (format!("manifests/{digest}"), accept(MANIFESTS)),
            ContentRef::Blob(digest) => (format!("blobs/{digest}"), accept("*/*")),
        };
        if offset > 0
            && let Ok(value) = HeaderValue::from_str(&format!("bytes={offset}-"))
        {
            headers.insert(RANGE, value);
        }
        let request = RegistryRequest {
            method: Method::GET,
            what: format!("{} of image {}", content.digest(), self.image.repository),
            path,
            image: &self.image,
            auth: self.auth.as_ref(),
            headers,
        };
        let result = self.registries.ask(&request).await;
        let (endpoint, response) = result.map_err(super::RegistryError::into_io)?;
        let begins = begins_at(&response);
        if begins > offset {
            self.registries.broke_off(&endpoint);
            return Err(io::Error::other(format!(
                "requested bytes from offset {offset}, but registry {} sent them from offset {begins}",
                self.image.registry
            )));
        }
        let registries = self.registries.clone();
        let broke_off = move || registries.broke_off(&endpoint);
        Ok(skipping(response, offset - begins, broke_off))
    }
}

/// Returns the blob offset at which a response starts: a server may ignore `Range`.
fn begins_at(response: &Response) -> u64 {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return 0;
    }
    let range = response
        .headers()
        .get(CONTENT_RANGE)
        .and_then(|value| value.to_str().ok());
    let first = range.and_then(|text| text.strip_prefix("bytes ")?.split('-').next()?.parse().ok());
    first.unwrap_or(0)
}

/// Streams a response body after skipping `skip` bytes. Calls `broke_off` if the transfer fails.
fn skipping(
    response: Response,
    mut skip: u64,
    broke_off: impl Fn() + Send + 'static,
) -> BlobStream {
    let chunks = response.bytes_stream().map(move |chunk| {
        let mut chunk: Bytes = chunk.map_err(|error| {
            broke_off();
            io::Error::other(chain(&error))
        })?;
        let away = usize::try_from(skip).unwrap_or(usize::MAX).min(chunk.len());
        skip = skip.saturating_sub(u64::try_from(away).unwrap_or(u64::MAX));
        Ok(chunk.split_off(away))
    });
    chunks.boxed()
}

impl Source for RegistrySource {
    fn blob(
        &self,
        _: Digest,
        content: ContentRef,
        offset: u64,
    ) -> BoxFuture<'_, io::Result<BlobStream>> {
        self.stream(content, offset).boxed()
    }
}
