//! The `History` gRPC service: merges what the nodes have recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::limits::TEXT;
use skep_proto::wire;
use skep_proto::wire::history_server::History;
use skep_proto::wire::node_history_client::NodeHistoryClient;
use tonic::{Request, Response, Status};

use super::Control;
use crate::rpc::{limits, resolve};

/// A search may read a node's whole audit log.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(20);
const USAGE_TIMEOUT: Duration = Duration::from_secs(4);

#[tonic::async_trait]
impl History for Control {
    async fn list_audit_entries(
        &self,
        request: Request<wire::AuditQuery>,
    ) -> Result<Response<wire::AuditPage>, Status> {
        let query = request.into_inner();
        limits::check(TEXT, "--by", query.by.len())?;
        limits::check(TEXT, "--object", query.object.len())?;
        let max = wire::AuditQuery::MAX_LIMIT;
        if !(1..=max).contains(&query.limit) {
            return Err(Status::invalid_argument(format!(
                "limit: it must be from 1 to {max}"
            )));
        }

        // Workers too: users reach containers through their sockets, and they may have been managers.
        let nodes = self.store.stale().nodes().cloned().collect();
        let found = self
            .nodes
            .relay()
            .ask_nodes(nodes, AUDIT_TIMEOUT, &|channel| {
                let query = query.clone();
                Box::pin(async move { NodeHistoryClient::new(channel).read_audit_log(query).await })
            })
            .await;

        let mut entries = Vec::new();
        for (node, page) in found.responses {
            for mut entry in page.entries {
                entry.node.clone_from(&node.description.hostname);
                entries.push(entry);
            }
        }
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.at_ns));
        entries.truncate(query.limit as usize);
        Ok(Response::new(wire::AuditPage {
            entries,
            silent: found.silent,
        }))
    }

    async fn get_usage_history(
        &self,
        request: Request<wire::UsageQuery>,
    ) -> Result<Response<wire::UsageHistory>, Status> {
        let mut query = request.into_inner();
        let state = self.store.stale();
        let nodes = if query.service.is_empty() {
            vec![resolve::node(&state, &query.node)?]
        } else {
            query.service = resolve::service(&state, &query.service)?.spec.name.clone();
            state.nodes().cloned().collect()
        };
        let found = self
            .nodes
            .relay()
            .ask_nodes(nodes, USAGE_TIMEOUT, &|channel| {
                let query = query.clone();
                Box::pin(async move { NodeHistoryClient::new(channel).read_usage(query).await })
            })
            .await;

        let mut merged = wire::UsageHistory {
            silent: found.silent,
            ..Default::default()
        };
        let mut sums = BTreeMap::<u32, wire::UsagePoint>::new();
        for (node, history) in found.responses {
            for mut incomplete in history.silent {
                incomplete.name.clone_from(&node.description.hostname);
                merged.silent.push(incomplete);
            }
            merged.step_s = history.step_s;
            merged.machine = history.machine;
            for point in history.points {
                let sum = sums.entry(point.start_s).or_default();
                sum.start_s = point.start_s;
                sum.cpus += point.cpus;
                sum.memory += point.memory;
                sum.requests += point.requests;
                sum.errors += point.errors;
            }
        }
        merged.points = sums.into_values().collect();
        Ok(Response::new(merged))
    }
}
