//! Tests the client against a scripted server.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use prost::Message;
use skep_proto::wire;
use tonic::{Code, Response, Status};

use crate::method::Route;
use crate::transport::{Opening, Server};
use crate::{Client, request_id, rpc};

pub(crate) type Reply = Result<Response<Bytes>, Status>;

/// Gives its replies in order, and records the first request of each call.
pub(crate) struct Script {
    replies: Mutex<VecDeque<Reply>>,
    requests: Mutex<Vec<Bytes>>,
}

impl Server for Script {
    fn open(&self, route: Route, mut requests: BoxStream<'static, Bytes>) -> Opening {
        let request = requests.next().now_or_never().flatten();
        self.requests.lock().unwrap().extend(request);

        let reply = self.replies.lock().unwrap().pop_front().expect(route.path);
        let reply = reply.map(|response| response.map(|bytes| stream::iter([Ok(bytes)]).boxed()));
        std::future::ready(reply).boxed()
    }
}

impl Script {
    fn requests<Q: Message + Default>(&self) -> Vec<Q> {
        let requests = self.requests.lock().unwrap();
        requests
            .iter()
            .map(|bytes| Q::decode(bytes.clone()).unwrap())
            .collect()
    }
}

pub(crate) fn scripted(replies: impl IntoIterator<Item = Reply>) -> (Client, Arc<Script>) {
    let script = Arc::new(Script {
        replies: Mutex::new(replies.into_iter().collect()),
        requests: Mutex::default(),
    });
    (Client::of(script.clone()), script)
}

pub(crate) fn ok(message: &impl Message) -> Reply {
    Ok(Response::new(message.encode_to_vec().into()))
}

pub(crate) fn failed(code: Code) -> Reply {
    Err(Status::new(code, "the reason"))
}

#[test]
fn every_method_is_declared_as_in_the_schema() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../schema")).unwrap();
    let schema: String = files
        .map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap())
        .collect();
    let schema = schema.replace("skep.v1.", "");
    let body = |kind: &str, name: &str| {
        let (_, rest) = schema
            .split_once(&format!("\n{kind} {name} {{"))
            .expect(name);
        rest.split("\nmessage ")
            .next()
            .unwrap()
            .split("\n}")
            .next()
            .unwrap()
    };
    let message = |rust: &'static str| rust.rsplit("::").next().unwrap().trim_end_matches('>');
    let declared = |rust: &'static str| {
        let prefix = if rust.starts_with("Streamed") {
            "stream "
        } else {
            ""
        };
        format!("{prefix}{}", message(rust))
    };

    for &(route, request, response) in rpc::ALL {
        assert!(skep_proto::wire::CALLS.contains(&route.path), "{route:?}");

        let (service, method) = route
            .path
            .rsplit('.')
            .next()
            .unwrap()
            .split_once('/')
            .unwrap();
        let line = format!(
            "rpc {method}({}) returns ({})",
            declared(request),
            declared(response)
        );
        assert!(body("service", service).contains(&line), "{line}");

        let fields = body("message", message(request));
        assert_eq!(
            route.has_request_id,
            fields.contains(" request = "),
            "{line}"
        );
        assert_eq!(
            route.has_request_id,
            fields.contains("bytes request = 1;"),
            "{line}"
        );
    }
}

#[tokio::test]
async fn a_retry_keeps_the_request_id_and_the_next_command_gets_another() {
    let (client, script) = scripted([failed(Code::Unavailable), ok(&()), ok(&()), ok(&())]);
    let mut request = wire::RemoveServiceRequest {
        reference: "web".to_owned(),
        ..Default::default()
    };
    client.call(rpc::REMOVE_SERVICE, &request).await.unwrap();
    client.call(rpc::REMOVE_SERVICE, &request).await.unwrap();
    request.request = request_id();
    client.call(rpc::REMOVE_SERVICE, &request).await.unwrap();

    let sent = script.requests::<wire::RemoveServiceRequest>();
    assert_eq!(sent[0].request.len(), 16);
    assert_eq!(sent[0].reference, "web");
    assert_eq!(sent[1], sent[0]);
    assert_ne!(sent[2].request, sent[0].request);
    assert_eq!(sent[3], request, "the caller's own ID stays");
}

#[tokio::test]
async fn refusals_node_calls_and_single_attempts_are_not_repeated() {
    let codes = [Code::NotFound, Code::Unavailable, Code::Unavailable];
    let (client, _) = scripted(codes.map(failed));

    let errors = [
        client.query(rpc::GET_SERVICE).await.unwrap_err(),
        client.query(rpc::CREATE_CONTAINER).await.unwrap_err(),
        client.once().query(rpc::GET_SERVICE).await.unwrap_err(),
    ];
    assert_eq!(errors.map(|error| error.code), codes);
}

#[tokio::test]
async fn a_list_continues_at_its_page_after_an_election() {
    let page = |token: &[u8]| {
        ok(&wire::ListTasksAnswer {
            tasks: vec![Default::default()],
            specs: vec![Default::default()],
            next_page_token: token.to_vec(),
        })
    };
    let (client, script) = scripted([page(&[7]), failed(Code::Unavailable), page(&[])]);

    let all = client.list_tasks(Default::default()).await.unwrap();

    assert_eq!((all.tasks.len(), all.specs.len()), (2, 1));
    let sent = script.requests::<wire::ListTasksRequest>();
    assert!(sent.iter().all(|request| request.page_size > 0));
    let tokens = Vec::from_iter(sent.into_iter().map(|request| request.page_token));
    assert_eq!(tokens, [vec![], vec![7], vec![7]]);
}

#[tokio::test]
async fn an_unimplemented_call_asks_for_an_upgrade() {
    let (client, _) = scripted([Err(Status::unimplemented(""))]);

    let error = client.query(rpc::LIST_JOBS).await.unwrap_err();
    assert!(error.to_string().contains("older release"), "{error}");
}
