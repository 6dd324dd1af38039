//! The words with which Docker's errors start. Wrappers of its clients match them, so skep's own message follows them.

use http::StatusCode;
use skep_proto::container_id;
use skep_proto::wire;
use tonic::Code;

use crate::error::Error;
use crate::rpc::{self, Backend};

/// What a manager without a leader says.
pub const NO_LEADER: &str = "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too few \
                             managers are online. Make sure more than half of the managers are online.";

/// The start of an error with a certain status.
pub struct Phrase {
    status: StatusCode,
    text: String,
}

/// An operation that depends on the state of a container.
#[derive(Clone, Copy, Debug)]
pub enum Operation {
    Start,
    Remove,
    Pause,
    Unpause,
    Exec,
    /// Any other that needs a process.
    Other,
}

impl Phrase {
    fn new(status: StatusCode, text: String) -> Self {
        Self { status, text }
    }

    /// For a missing service, task, node, secret, config or network.
    pub fn missing(kind: &str, name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{kind} {name} not found"))
    }

    pub fn missing_container(name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("No such container: {name}"))
    }

    pub fn missing_image(name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("No such image: {name}"))
    }

    pub fn missing_file(path: &str, container: &str) -> Self {
        let text = format!("Could not find the file {path} in container {container}");
        Self::new(StatusCode::NOT_FOUND, text)
    }

    /// For the name of a new service, secret or config that is taken.
    pub fn taken(kind: &str, name: &str) -> Self {
        let conflict = match kind {
            "service" => "name conflicts with an existing object: ",
            _ => "",
        };
        let text = format!(
            "rpc error: code = AlreadyExists desc = {conflict}{kind} {name} already exists"
        );
        Self::new(StatusCode::CONFLICT, text)
    }

    pub fn taken_by_network(name: &str) -> Self {
        let text = format!("network with name {name} already exists");
        Self::new(StatusCode::CONFLICT, text)
    }

    /// For an operation that the state of a container forbids.
    pub fn wrong_state(container: &wire::ContainerEntry, operation: Operation) -> Self {
        use wire::ContainerState::{Paused, Restarting, Running};

        let id = container_id::for_docker(&container.id);
        let text = match (operation, container.state()) {
            (Operation::Start, Paused) => {
                "cannot start a paused container, try unpause instead".to_owned()
            }
            (Operation::Remove, state @ (Running | Paused | Restarting)) => format!(
                "cannot remove container \"/{}\": container is {}",
                container.name,
                skep_docker::state_name(state)
            ),
            (Operation::Pause, Paused) => format!("container {id} is already paused"),
            (Operation::Exec, Paused) => {
                format!("Container {id} is paused, unpause the container before exec")
            }
            (Operation::Unpause, state) if state != Paused => {
                format!("Container {id} is not paused")
            }
            // The error has another cause.
            (Operation::Start | Operation::Remove, _) | (_, Running | Paused) => String::new(),
            (_, Restarting) => {
                format!("Container {id} is restarting, wait until the container is running")
            }
            _ => format!("container {id} is not running"),
        };
        Self::new(StatusCode::CONFLICT, text)
    }

    /// For an image that cannot be removed because of a container.
    pub fn image_in_use(name: &str) -> Self {
        let text =
            format!("conflict: unable to delete {name} - image is being used by a container");
        Self::new(StatusCode::CONFLICT, text)
    }

    /// For a network that cannot be removed because of its containers.
    pub fn active_endpoints(name: &str, id: &str) -> Self {
        let text =
            format!("error while removing network: network {name} id {id} has active endpoints");
        Self::new(StatusCode::FORBIDDEN, text)
    }

    /// For a request about the cluster that a manager refuses.
    pub fn precondition(text: &str) -> Self {
        let text = format!("rpc error: code = FailedPrecondition desc = {text}");
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// For a secret or config that cannot be removed.
    pub fn file_in_use(kind: &str, name: &str, services: &[String]) -> Self {
        let noun = if services.len() > 1 {
            "services"
        } else {
            "service"
        };
        let text = format!(
            "rpc error: code = InvalidArgument desc = {kind} '{name}' is in use by the following {noun}: {}",
            services.join(", ")
        );
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// For a request that the node cannot serve in its present state.
    pub fn unavailable(text: &str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
    }

    /// Makes the phrase the whole message of an error that has its status, where clients compare all of it.
    pub fn replace(self, mut error: Error) -> Error {
        if error.status == self.status {
            error.message = self.text;
        }
        error
    }

    /// Puts the phrase before the message of an error that has its status, unless it is there.
    pub fn start(&self, mut error: Error) -> Error {
        if error.status == self.status && !error.message.starts_with(&self.text) {
            error.message = format!("{}: {}", self.text, error.message);
        }
        error
    }
}

/// Starts the error of a call to the managers with Docker's words, if this node is a manager that knows no leader.
pub async fn without_leader(backend: &Backend, mut error: Error) -> Error {
    let lacks_leader =
        |status: wire::StatusAnswer| rpc::is_manager(&status) && status.leader.is_none();
    if error.code == Some(Code::Unavailable) && backend.status().await.is_ok_and(lacks_leader) {
        error.message = format!("{NO_LEADER} {}", error.message);
    }
    error
}

/// Returns the message for an exec process that could not be started.
pub fn exec_failure(failure: &wire::ExecFailure) -> String {
    let cause = match failure.code {
        127 => "executable file not found in $PATH: ",
        _ => "",
    };
    format!(
        "OCI runtime exec failed: exec failed: {cause}{}",
        failure.reason
    )
}

/// Returns the phrases of a request whose errors can only be about the object in its path. An update also refers to other
/// objects, so its handler adds the phrase.
pub fn of_route(method: &str, path: &[&str]) -> Vec<Phrase> {
    let conflict = |text: String| Phrase::new(StatusCode::CONFLICT, text);
    match (method, path) {
        (
            "GET" | "DELETE",
            [
                kind @ ("services" | "tasks" | "nodes" | "secrets" | "configs" | "networks"),
                name,
                ..,
            ],
        ) => vec![Phrase::missing(kind.trim_end_matches('s'), name)],
        ("POST", ["nodes", name, "update"]) => vec![Phrase::missing("node", name)],
        ("GET" | "DELETE", ["volumes", name]) => vec![
            Phrase::new(StatusCode::NOT_FOUND, format!("get {name}: no such volume")),
            conflict(format!("remove {name}: volume is in use")),
        ],
        ("POST", ["containers", name, "kill"]) => {
            vec![conflict(format!("cannot kill container: {name}"))]
        }
        ("DELETE", ["images", name @ ..]) => {
            vec![conflict(format!(
                "conflict: unable to delete {}",
                name.join("/")
            ))]
        }
        ("POST", ["images", name @ .., "push"]) => {
            let name = name.join("/");
            let text = format!("An image does not exist locally with the tag: {name}");
            vec![Phrase::new(StatusCode::NOT_FOUND, text)]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_starts_with_the_state_of_the_container() {
        use Operation::{Exec, Other, Pause, Remove, Start, Unpause};
        use wire::ContainerState::{Exited, Paused, Running};

        for (operation, state, expected) in [
            (Pause, Paused, "container z is already paused: advice"),
            (Pause, Exited, "container z is not running: advice"),
            (Unpause, Running, "Container z is not paused: advice"),
            (Exec, Exited, "container z is not running: advice"),
            (Other, Exited, "container z is not running: advice"),
            (
                Remove,
                Running,
                "cannot remove container \"/web\": container is running: advice",
            ),
            (Other, Running, "advice"),
            (Start, Exited, "advice"),
            (Remove, Exited, "advice"),
        ] {
            let container = wire::ContainerEntry {
                id: "z".to_owned(),
                name: "web".to_owned(),
                state: state.into(),
                ..Default::default()
            };
            let error = Error::new(StatusCode::CONFLICT, "advice");
            let error = Phrase::wrong_state(&container, operation).start(error);
            assert_eq!(error.message, expected, "{operation:?} {state:?}");
        }
    }

    #[test]
    fn an_error_starts_with_the_phrase_of_its_route_and_status() {
        for (request, status, expected) in [
            ("DELETE services web", 404, "service web not found: advice"),
            ("GET tasks a logs", 404, "task a not found: advice"),
            ("GET volumes a", 404, "get a: no such volume: advice"),
            (
                "DELETE volumes a",
                409,
                "remove a: volume is in use: advice",
            ),
            ("DELETE services web", 503, "advice"),
            ("POST services web update", 404, "advice"),
        ] {
            let words = Vec::from_iter(request.split(' '));
            let mut error = Error::new(StatusCode::from_u16(status).unwrap(), "advice");
            for phrase in of_route(words[0], &words[1..]) {
                error = phrase.start(phrase.start(error));
            }
            assert_eq!(error.message, expected, "{request}");
        }
    }
}
