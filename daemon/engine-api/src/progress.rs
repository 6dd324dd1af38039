//! The JSON lines that report on a pull, push, load or build.

use skep_proto::wire;

use crate::error::Result;
use crate::models::Failure;
use crate::response::line;

skep_docker::responses! {
    /// Docker's `JSONMessage`.
    struct Message {
        id: Option<String> = "id" omit,
        status: Option<String> = "status" omit,
        stream: Option<String> = "stream" omit,
        detail: Option<Detail> = "progressDetail" omit,
        image: Option<Aux> = "aux" omit,
        error: Option<String> = "error" omit,
        failure: Option<Failure> = "errorDetail" omit,
    }

    /// The bytes of a layer that is being transferred.
    struct Detail {
        current: Option<u64> = "current" omit,
        total: Option<u64> = "total" omit,
    }

    /// The result of a build or a push.
    struct Aux {
        id: Option<String> = "ID" omit,
        tag: Option<String> = "Tag" omit,
        digest: Option<String> = "Digest" omit,
        size: Option<u64> = "Size" omit,
    }
}

fn message(fill: impl FnOnce(&mut Message)) -> Vec<u8> {
    let mut message = Message::default();
    fill(&mut message);
    line(&message)
}

pub fn status(text: String) -> Vec<u8> {
    message(|it| it.status = Some(text))
}

/// Text that the client prints as it is.
pub fn output(text: String) -> Vec<u8> {
    message(|it| it.stream = Some(text))
}

/// Ends a stream with an error, and the exit code of the command that caused it.
pub fn failure(text: String, code: Option<i32>) -> Vec<u8> {
    message(|it| {
        it.error = Some(text.clone());
        it.failure = Some(Failure {
            code,
            message: text,
        });
    })
}

/// The status of a layer, with its transferred and total bytes while they count.
pub fn layer(digest: &[u8], status: &str, bytes: Option<(u64, u64)>) -> Result<Vec<u8>> {
    let id = format!("{:.12}", wire::digest(digest, "digest")?.hex());
    let (current, total) = bytes.unzip();
    Ok(message(|it| {
        (it.id, it.status) = (Some(id), Some(status.to_owned()));
        it.detail = Some(Detail { current, total });
    }))
}

/// The ID of a built image. A client of BuildKit looks for it under its own key.
pub fn built(id: String, is_buildkit: bool) -> Vec<u8> {
    message(|it| {
        it.id = is_buildkit.then(|| "moby.image.id".to_owned());
        it.image.get_or_insert_default().id = Some(id);
    })
}

pub fn pushed(tag: String, digest: String, size: u64) -> Vec<u8> {
    message(|it| {
        it.detail = Some(Detail::default());
        let image = it.image.insert(Aux::default());
        (image.tag, image.digest, image.size) = (Some(tag), Some(digest), Some(size));
    })
}
