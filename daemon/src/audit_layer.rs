//! Records the calls of users where they enter the cluster. A new RPC is recorded unless its name says that it only reads.
//!
//! An error's text is not recorded, because it may quote a value from the request.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use skep_manager::streams::Names;
use skep_proto::channel::Connection;
use skep_proto::limits::REQUEST;
use skep_proto::wire::Subject;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{Service, StdError};
use tonic::service::Routes;
use tonic::{Code, Status};

use crate::audit::files::{Entry, Outcome};
use crate::audit::{ANONYMOUS, AuditLog};
use crate::caller::Caller;
use crate::streams::Streams;

/// The first words of the methods that change nothing, and return no key and no file of a container.
const READ_VERBS: &str = "anonymous check describe disk events find get history inspect list logs plan predict root stat \
    stats status stored top usage wait watch why";
/// Other reads, and the later steps of what is recorded already.
const UNRECORDED: [&str; 6] = [
    "AdvanceRelease",
    "AdvanceTurn",
    "ReadAccessLogs",
    "RecordEvent",
    "Resize",
    "AttachRun",
];
/// The length of gRPC's prefix of a message.
const PREFIX: usize = 5;
/// Calls that a word of their request turns into another action: the method, the start of the word, and that action.
const VARIANTS: [(&str, &str, &str); 3] = [
    ("/StartRestore", "drill=true", "drill-restore"),
    ("/AdvanceTurn", "step=cancel", "end-turn"),
    ("/BeginRelease", "rollback_to=", "rollback-stack"),
];

/// Returns `routes` with their calls recorded in `log`.
pub(crate) fn audited(routes: Routes, log: AuditLog, streams: Streams) -> Routes {
    let service = Audited {
        routes: routes.prepare(),
        log,
        streams,
    };
    Routes::default()
        .into_axum_router()
        .fallback_service(service)
        .into()
}

#[derive(Clone)]
struct Audited {
    routes: Routes,
    log: AuditLog,
    streams: Streams,
}

impl<B> Service<Request<B>> for Audited
where
    B: tonic::codegen::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // A manager that forwards a call has recorded it.
        if request
            .extensions()
            .get::<Connection>()
            .is_some_and(|connection| connection.peer.is_some())
        {
            return Box::pin(self.routes.call(request));
        }
        Box::pin(self.clone().record(request.map(Body::new)))
    }
}

/// Who makes a call. The name is looked up only for a call that is recorded.
enum Source {
    Socket(Option<Caller>),
    Remote {
        authorization: String,
        from: std::net::IpAddr,
    },
}

impl Source {
    fn of(request: &Request<Body>) -> Self {
        let Some(connection) = request.extensions().get::<Connection>() else {
            return Self::Socket(request.extensions().get().cloned());
        };
        let header = request
            .headers()
            .get("authorization")
            .and_then(|value| value.to_str().ok());
        Self::Remote {
            authorization: header.unwrap_or_default().to_owned(),
            from: connection.remote.ip(),
        }
    }

    async fn name(&self, names: Option<&Names>) -> String {
        match self {
            Self::Socket(Some(caller)) => caller.clone().text().await,
            Self::Socket(None) => "skep".to_owned(),
            Self::Remote {
                authorization,
                from,
            } => {
                let token = names.and_then(|names| names.of_bearer(authorization, *from));
                token.unwrap_or_else(|| format!("{ANONYMOUS}@{from}"))
            }
        }
    }
}

impl Audited {
    async fn record(mut self, request: Request<Body>) -> Result<Response<Body>, !> {
        let uri = request.uri().clone();
        let names = self.streams.names();
        let source = Source::of(&request);
        let is_anonymous = matches!(source, Source::Remote { .. })
            && source.name(names.as_ref()).await.starts_with(ANONYMOUS);

        // Nothing is buffered for a stranger.
        let (request, subject) = if is_anonymous {
            (request, Subject::default())
        } else {
            peek(request).await
        };
        let variant = variant(uri.path(), &subject);
        let action = variant.map_or_else(|| action(uri.path()), str::to_owned);
        let is_change = (variant.is_some() || !only_reads(uri.path())) && !subject.is_preview;
        let entry = |by: String| {
            Entry::new(&by, &action, "", Outcome::Unknown)
                .with_words(&subject.words, &|id| names.as_ref()?.of_id(id))
        };

        let mut arrived = None;
        if is_change && !is_anonymous {
            let by = source.name(names.as_ref()).await;
            self.log.record(arrived.insert(entry(by)).clone()).await;
        }
        let response = self.routes.call(request).await?;

        let result = outcome(&response);
        // A joining node has no token, and this manager may only now have learned of a new one.
        if arrived.is_none()
            && (result == Outcome::Refused || is_change && result == Outcome::Accepted)
        {
            let by = source.name(names.as_ref()).await;
            arrived = Some(entry(by));
        }
        if let Some(mut entry) = arrived {
            entry.result = result;
            self.log.record(entry).await;
        }
        Ok(response)
    }
}

/// Reads the first message, and puts it back.
async fn peek(request: Request<Body>) -> (Request<Body>, Subject) {
    let (head, body) = request.into_parts();
    let mut rest = BodyStream::new(body).fuse();
    let mut frames = Vec::new();
    let mut bytes = Vec::new();
    let mut subject = Subject::default();
    while let Some(frame) = rest.next().await {
        let data = frame
            .as_ref()
            .ok()
            .and_then(|frame| frame.data_ref())
            .cloned();
        frames.push(frame);
        let Some(data) = data else { break };
        bytes.extend_from_slice(&data);

        let Some((&[_, length @ ..], message)) = bytes.split_first_chunk::<PREFIX>() else {
            continue;
        };
        let length = (u32::from_be_bytes(length) as usize).min(REQUEST.max);
        if let Some(message) = message.get(..length) {
            subject = Subject::of(head.uri.path(), message);
            break;
        }
    }
    let body = Body::new(StreamBody::new(stream::iter(frames).chain(rest)));
    (Request::from_parts(head, body), subject)
}

fn outcome(response: &Response<Body>) -> Outcome {
    match Status::from_header_map(response.headers()).map(|status| status.code()) {
        None | Some(Code::Ok) => Outcome::Accepted,
        Some(Code::PermissionDenied | Code::Unauthenticated) => Outcome::Refused,
        Some(Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled) => {
            Outcome::Unknown
        }
        Some(_) => Outcome::Failed,
    }
}

/// Turns `/skep.v1.Control/RemoveService` into `remove-service`.
fn action(path: &str) -> String {
    let (service, method) = path.rsplit_once('/').unwrap_or_default();
    let mut words = String::new();
    for letter in method.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push('-');
        }
        words.push(letter.to_ascii_lowercase());
    }
    // Their methods are bare verbs.
    words
        + match service {
            "/skep.v1.Standalone" | "/skep.v1.Containers" => "-container",
            "/skep.v1.Images" => "-image",
            _ => "",
        }
}

fn only_reads(path: &str) -> bool {
    let action = action(path);
    READ_VERBS
        .split_whitespace()
        .any(|verb| action.split('-').next() == Some(verb))
        || UNRECORDED
            .iter()
            .any(|method| path.rsplit('/').next() == Some(method))
}

fn variant(path: &str, subject: &Subject) -> Option<&'static str> {
    let (_, start, action) = VARIANTS
        .into_iter()
        .find(|(method, ..)| path.ends_with(method))?;
    subject
        .words
        .iter()
        .any(|word| word.starts_with(start))
        .then_some(action)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use skep_manager::api::{CALLS, Permission};
    use skep_proto::wire;

    use super::*;

    #[test]
    fn the_end_of_a_turn_and_a_rollback_have_their_own_actions() {
        let action_of = |path: &str, request: Vec<u8>| variant(path, &Subject::of(path, &request));
        for (step, expected) in [
            (wire::TurnStep::Cancel, Some("end-turn")),
            (wire::TurnStep::Extend, None),
        ] {
            let request = wire::AdvanceTurnRequest {
                step: step.into(),
                ..Default::default()
            };
            assert_eq!(
                action_of("/skep.v2.Maintenance/AdvanceTurn", request.encode_to_vec()),
                expected
            );
        }
        for (rollback_to, expected) in [(Some(0), Some("rollback-stack")), (None, None)] {
            let request = wire::BeginReleaseRequest {
                rollback_to,
                ..Default::default()
            };
            assert_eq!(
                action_of("/skep.v2.Stacks/BeginRelease", request.encode_to_vec()),
                expected
            );
        }
    }

    #[test]
    fn a_restore_drill_has_its_own_action() {
        let path = "/skep.v2.Backups/StartRestore";
        for (drill, expected) in [(true, Some("drill-restore")), (false, None)] {
            let request = wire::StartRestoreRequest {
                drill,
                ..Default::default()
            };
            let subject = Subject::of(path, &request.encode_to_vec());
            assert_eq!(variant(path, &subject), expected);
        }
    }

    #[test]
    fn changes_and_reads_of_secrets_are_recorded_and_other_reads_are_not() {
        for (call, permission) in CALLS {
            if matches!(permission, Permission::Read | Permission::ReadOrDeploy) {
                assert!(only_reads(call), "{call}");
            }
        }
        for method in [
            "StartRun",
            "Exec",
            "ForwardPort",
            "CopyFromTask",
            "ReadPath",
            "JoinTokens",
            "SwarmRoot",
            "Start",
        ] {
            assert!(!only_reads(&format!("/skep.v1.Any/{method}")), "{method}");
        }
        assert_eq!(action("/skep.v1.Standalone/Remove"), "remove-container");
    }
}
