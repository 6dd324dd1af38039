//! The actor of a request, carried with the call to the Raft entry that it produces.
//!
//! The daemon identifies a local user from the socket's peer credentials and puts the name in the call's metadata,
//! discarding any value set by the client. A remote caller is named by its token. Managers trust each other's metadata.

use std::future::Future;

use tonic::codegen::http::HeaderMap;

/// The metadata key of the actor, whose value is `user@host` or `token:NAME@ADDRESS`.
pub const HEADER: &str = "skep-by";
/// Maximum length of an actor name in bytes; a longer one is dropped.
const MAX_ACTOR_BYTES: usize = 128;

tokio::task_local! {
    static ACTOR: String;
}

/// Runs `call` with the actor named in its metadata.
pub(crate) async fn with_actor<F: Future>(headers: &HeaderMap, call: F) -> F::Output {
    let by = headers.get(HEADER).and_then(|value| value.to_str().ok());
    let by = by
        .filter(|by| by.len() <= MAX_ACTOR_BYTES)
        .unwrap_or_default();
    ACTOR.scope(by.to_owned(), call).await
}

/// Returns the current actor as `user@host` or `token:NAME@ADDRESS`, or an empty string if there is none.
pub(crate) fn current_actor() -> String {
    ACTOR.try_with(String::clone).unwrap_or_default()
}

/// The prefix of token actors. It cannot clash with a user name, which cannot contain a colon.
const TOKEN: &str = "token:";

/// Returns the actor name for a token used from an address.
pub(crate) fn of_token(name: &str, from: &str) -> String {
    format!("{TOKEN}{name}@{from}")
}

/// Returns the name of the token, if the actor is one.
pub(crate) fn token_name(actor: &str) -> Option<&str> {
    actor.strip_prefix(TOKEN)?.split('@').next()
}

/// Returns the author to record: the current actor, or the client's claim only if there is none.
pub(crate) fn author(claimed: String) -> String {
    let actor = current_actor();
    if actor.is_empty() { claimed } else { actor }
}

#[cfg(test)]
mod tests {
    use tonic::codegen::http::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn the_actor_is_scoped_to_the_call() {
        let mut headers = HeaderMap::new();
        headers.insert(HEADER, HeaderValue::from_static("anna@host"));
        assert_eq!(
            with_actor(&headers, async { current_actor() }).await,
            "anna@host"
        );
        assert_eq!(current_actor(), "");
        let long = "x".repeat(MAX_ACTOR_BYTES + 1);
        headers.insert(HEADER, HeaderValue::from_str(&long).expect("a header"));
        assert_eq!(with_actor(&headers, async { current_actor() }).await, "");
        assert_eq!(
            with_actor(&HeaderMap::new(), async { current_actor() }).await,
            ""
        );
    }

    #[tokio::test]
    async fn a_client_cannot_hide_its_identity() {
        let claimed = || author("root@node-1".to_owned());
        let mut headers = HeaderMap::new();
        headers.insert(HEADER, HeaderValue::from_static("anna@host"));
        let actor = with_actor(&headers, async { claimed() }).await;
        assert_eq!(actor, "anna@host");
        let token = HeaderValue::from_str(&of_token("ci", "10.0.0.9")).expect("a header");
        headers.insert(HEADER, token);
        let actor = with_actor(&headers, async { claimed() }).await;
        assert_eq!(actor, "token:ci@10.0.0.9");
    }
}
