//! Sends one query to many nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use skep_proto::node::{Node, NodeState};
use skep_proto::wire;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::Relay;

/// Nodes that are asked at once.
const CONCURRENT_NODES: usize = 64;

pub(crate) struct NodeResponses<T> {
    pub(crate) responses: Vec<(Arc<Node>, T)>,
    pub(crate) silent: Vec<wire::SilentNode>,
}

type Query<'a, T> = dyn Fn(Channel) -> BoxFuture<'static, Result<Response<T>, Status>> + Sync + 'a;

impl Relay {
    pub(crate) async fn ask_nodes<T: Send>(
        &self,
        nodes: Vec<Arc<Node>>,
        timeout: Duration,
        query: &Query<'_, T>,
    ) -> NodeResponses<T> {
        let mut calls: Vec<BoxFuture<'_, _>> = Vec::new();
        for node in nodes {
            calls.push(Box::pin(async move {
                let call =
                    async { query(self.channel(&node).await.map_err(Status::unavailable)?).await };
                let result = tokio::time::timeout(timeout, call).await;
                (
                    node,
                    result.unwrap_or_else(|_| Err(Status::unavailable(""))),
                )
            }));
        }

        let mut found = NodeResponses {
            responses: Vec::new(),
            silent: Vec::new(),
        };
        let mut results = futures_util::stream::iter(calls)
            .buffer_unordered(CONCURRENT_NODES)
            .boxed();
        while let Some((node, result)) = results.next().await {
            match result {
                Ok(response) => found.responses.push((node, response.into_inner())),
                Err(status) => found.silent.push(silent(&node, &status)),
            }
        }
        found
    }
}

fn silent(node: &Node, status: &Status) -> wire::SilentNode {
    let reason = match status.code() {
        _ if node.status.state == NodeState::Down => "it is down",
        Code::Unavailable => "it does not answer",
        _ => status.message(),
    };
    wire::SilentNode {
        name: node.description.hostname.clone(),
        is_manager: node.manager.is_some(),
        reason: reason.to_owned(),
    }
}
