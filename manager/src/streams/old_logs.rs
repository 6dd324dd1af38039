//! Finds the logs of ended tasks. The managers forget such a task, so only its node knows of its log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::node::Node;
use skep_proto::wire;
use skep_proto::wire::node_tasks_client::NodeTasksClient;
use time::OffsetDateTime;
use tokio::sync::mpsc;
use tonic::Status;

use super::nodes::NodeResponses;
use super::source::SourceMessage;
use super::tasks::{self, Selection};
use super::{Caller, Relay};
use crate::access::Access;
use crate::state::State;

const LIST_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) type OldLogs = NodeResponses<wire::ListLogsResponse>;

impl Relay {
    /// Lists the logs and gaps within `range`. Fails for a reference that neither the managers nor the nodes know.
    pub(super) async fn list_old_logs(
        &self,
        state: &State,
        access: &Access<'_>,
        selection: &Selection,
        range: wire::LogRange,
    ) -> Result<OldLogs, Status> {
        let mut request = wire::ListLogsRequest::default();
        let references = &mut request.references;
        references.extend(
            selection
                .unknown
                .iter()
                .map(|(reference, _)| reference.clone()),
        );
        // The tail of a task that the managers know is read directly.
        if range.tail.is_none() || range.since_ns.is_some() {
            let named = selection
                .tasks
                .iter()
                .filter(|task| !selection.services.contains(&task.service));
            references.extend(named.map(|task| task.id.to_string()));
        }
        for service in selection
            .services
            .iter()
            .filter_map(|id| state.service(*id))
        {
            // Only a time reaches back to an earlier service of that name.
            references.push(service.id.to_string());
            references.extend(range.since_ns.map(|_| service.spec.name.clone()));
        }

        let is_anywhere = !(selection.services.is_empty() && selection.unknown.is_empty());
        let mut nodes = Vec::from_iter(state.nodes().filter(|_| !references.is_empty()).cloned());
        nodes.retain(|node| {
            is_anywhere
                || selection
                    .tasks
                    .iter()
                    .any(|task| task.node == Some(node.id))
        });
        let mut found = self
            .ask_nodes(nodes, LIST_TIMEOUT, &|channel| {
                let request = request.clone();
                Box::pin(async move { NodeTasksClient::new(channel).list_logs(request).await })
            })
            .await;

        retain(
            &mut found,
            &|log| match log.service_id.parse().ok().and_then(|id| state.service(id)) {
                Some(service) => access.sees(service),
                None => !access.is_limited() || !log.stack.is_empty() && access.covers(&log.stack),
            },
        );
        for (reference, error) in &selection.unknown {
            let mut logs = found.responses.iter().flat_map(|(_, listed)| &listed.logs);
            if !logs.any(|log| log.is_named_by(reference)) {
                return Err(error.clone());
            }
        }
        retain(&mut found, &|log| {
            range
                .since_ns
                .is_none_or(|since| since / 1_000_000 <= log.ended_ms)
                && range
                    .until_ns
                    .is_none_or(|until| until / 1_000_000 >= log.created_ms)
        });
        Ok(found)
    }

    /// Says which of the requested lines are gone.
    pub(crate) async fn log_gaps(
        &self,
        caller: &Caller,
        request: wire::LogsRequest,
    ) -> Result<Vec<String>, Status> {
        let state = self.state().await;
        let access = caller.access(&state)?;
        let selection = tasks::select(&state, &access, &request.references, request.tasks)?;
        let found = self.list_old_logs(
            &state,
            &access,
            &selection,
            request.range.unwrap_or_default(),
        );
        let found = found.await?;

        let mut latest = BTreeMap::new();
        for (node, listed) in &found.responses {
            for (gap, log) in listed
                .gaps
                .iter()
                .filter_map(|gap| Some((gap, gap.of.as_ref()?)))
            {
                let end = latest
                    .entry((&log.name, &node.description.hostname, gap.cause()))
                    .or_default();
                *end = log.ended_ms.max(*end);
            }
        }
        let gone = latest.into_iter().map(|((name, node, cause), end)| {
            let why = match cause {
                wire::LogGapCause::Age => "a node keeps the log of a removed task for 7 days",
                wire::LogGapCause::Rotation => {
                    "the log was rotated; keep more with --log-opt max-size"
                }
                _ => "the node needed the space",
            };
            format!(
                "lines of {name} on {node} from before {} are gone: {why}",
                utc(end)
            )
        });
        let silent = found.silent.iter().map(|node| {
            format!(
                "any logs of removed tasks on node {} are missing: {}",
                node.name, node.reason
            )
        });
        Ok(gone.chain(silent).collect())
    }

    /// Reads logs of one node as one source. Their numbers begin with `first`.
    pub(super) fn open_old_logs(
        &self,
        node: Arc<Node>,
        tasks: Vec<String>,
        range: wire::LogRange,
        first: u32,
    ) -> mpsc::Receiver<SourceMessage> {
        let (sender, receiver) = mpsc::channel(2);
        let relay = self.clone();
        tokio::spawn(async move {
            let read = async {
                let channel = relay.channel(&node).await.map_err(Status::unavailable)?;
                let request = wire::ReadLogsRequest {
                    tasks,
                    range: Some(range),
                };
                let mut stream = NodeTasksClient::new(channel)
                    .read_logs(request)
                    .await?
                    .into_inner();
                while let Some(wire::LogRecords { mut records }) = stream.message().await? {
                    for record in &mut records {
                        record.source = record.source.saturating_add(first);
                    }
                    if sender.send(SourceMessage::Records(records)).await.is_err() {
                        break;
                    }
                }
                Ok::<_, Status>(())
            };
            if let Err(status) = read.await {
                let reason = format!(
                    "ended tasks on node {}: {}",
                    node.description.hostname,
                    status.message()
                );
                drop(sender.send(SourceMessage::Lost(reason)).await);
            }
        });
        receiver
    }
}

fn retain(found: &mut OldLogs, is_wanted: &dyn Fn(&wire::TaskLog) -> bool) {
    for (_, listed) in &mut found.responses {
        listed.logs.retain(is_wanted);
        listed
            .gaps
            .retain(|gap| gap.of.as_ref().is_some_and(is_wanted));
    }
}

fn utc(millis: u64) -> String {
    let at = OffsetDateTime::from_unix_timestamp(millis.div_ceil(1000).cast_signed());
    let at = at.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    format!(
        "{}T{:02}:{:02}:{:02}Z",
        at.date(),
        at.hour(),
        at.minute(),
        at.second()
    )
}
