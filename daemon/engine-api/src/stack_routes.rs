//! The routes of a stack token. The node's own containers, images, volumes and bridges belong to no stack.

use http::StatusCode;

use crate::error::Error;

pub fn allows(method: &str, path: &[&str]) -> bool {
    matches!(
        (method, path),
        ("GET" | "HEAD", ["_ping"])
            | ("GET", ["version" | "info" | "tasks"] | ["tasks", _])
            | ("GET", ["services" | "tasks", _, "logs"])
            | ("GET", ["services" | "networks" | "secrets" | "configs"])
            | (
                "GET" | "DELETE",
                ["services" | "networks" | "secrets" | "configs", _]
            )
            | (
                "POST",
                ["services" | "networks" | "secrets" | "configs", "create"]
            )
            | ("POST", ["services" | "secrets" | "configs", _, "update"])
    )
}

pub fn refusal(what: &str) -> Error {
    Error::new(
        StatusCode::FORBIDDEN,
        format!("{what} is not allowed: this certificate is only for its stacks"),
    )
}
