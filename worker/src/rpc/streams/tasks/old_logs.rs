//! Lists and reads the logs of tasks that have ended, whether or not they still have a container.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;

use skep_proto::wire;
use skep_runtime::logs::{Next, Range, Reader};
use tonic::Status;

use crate::containers::log_archive::{describe, rotation_gap};
use crate::containers::table::Containers;
use crate::rpc::streams::response::ResponseStream;
use crate::rpc::streams::{StreamServer, logs};

/// Returns each log with its path, by task. Blocks.
fn ended(
    table: &Containers,
    is_wanted: &dyn Fn(&wire::TaskLog) -> bool,
) -> BTreeMap<String, (wire::TaskLog, PathBuf)> {
    // In this order, because a log enters the archive before its container goes.
    let containers = table
        .tasks()
        .into_iter()
        .filter(|run| run.ended().is_some() && run.keeps_no_log().is_none());
    let mut found = Vec::from_iter(containers.map(|run| (describe(&run), run.log_path())));
    found.retain(|(log, _)| is_wanted(log));
    found.extend(
        table
            .archive()
            .into_iter()
            .flat_map(|archive| archive.logs(is_wanted)),
    );
    found
        .into_iter()
        .map(|(log, path)| (log.task.clone(), (log, path)))
        .collect()
}

/// Blocks.
pub(super) fn list(table: &Containers, references: &[String]) -> wire::ListLogsResponse {
    let is_wanted = |log: &wire::TaskLog| {
        references
            .iter()
            .any(|reference| log.is_named_by(reference))
    };
    let mut response = wire::ListLogsResponse::default();
    response.gaps.extend(
        table
            .archive()
            .into_iter()
            .flat_map(|archive| archive.gaps()),
    );
    response
        .gaps
        .retain(|gap| gap.of.as_ref().is_some_and(is_wanted));

    for run in table.tasks() {
        let log = Some(describe(&run)).filter(is_wanted);
        response
            .gaps
            .extend(log.and_then(|log| rotation_gap(&log, &run.log_path(), run.started())));
    }
    for (log, path) in ended(table, &is_wanted).into_values() {
        response.gaps.extend(rotation_gap(&log, &path, None));
        response.logs.push(log);
    }
    response
}

pub(super) fn send(
    server: &StreamServer,
    request: wire::ReadLogsRequest,
) -> Result<ResponseStream<wire::LogRecords>, Status> {
    let table = server.containers().clone();
    server.readers.spawn(move |sender| {
        let range = logs::range(&request.range.unwrap_or_default());
        let mut known = ended(&table, &|_| true);
        let mut merge = Merge::default();
        for (number, task) in (0..).zip(&request.tasks) {
            if let Some((log, path)) = known.remove(task) {
                let later = table.archive().map(|archive| archive.path(task));
                merge.add(
                    number,
                    log.created_ms.saturating_mul(1_000_000),
                    path,
                    later,
                );
            }
        }

        loop {
            let records = merge.take(range);
            let records = records
                .map_err(|error| Status::internal(format!("cannot read an old log: {error}")))?;
            if records.is_empty()
                || sender
                    .blocking_send(Ok(wire::LogRecords { records }))
                    .is_err()
            {
                return Ok(());
            }
        }
    })
}

/// The logs by the time of their next record, and their number. Of thousands, only those that overlap in time are open.
#[derive(Default)]
struct Merge(BTreeMap<(u64, u32), Source>);

struct Source {
    path: PathBuf,
    /// Where the log is if its container is removed before its turn.
    archived: Option<PathBuf>,
    reader: Option<Box<Reader>>,
    records: VecDeque<wire::LogRecord>,
}

impl Merge {
    fn add(&mut self, number: u32, created_ns: u64, path: PathBuf, archived: Option<PathBuf>) {
        let source = Source {
            path,
            archived,
            reader: None,
            records: VecDeque::new(),
        };
        self.0.insert((created_ns, number), source);
    }

    /// Returns the records of one message, and none at the end.
    fn take(&mut self, range: Range) -> io::Result<Vec<wire::LogRecord>> {
        let mut taken = Vec::new();
        while taken.len() < logs::RECORDS
            && let Some(((_, number), mut source)) = self.0.pop_first()
        {
            let next = source.records.pop_front();
            taken.extend(next.map(|record| wire::LogRecord {
                source: number,
                ..record
            }));

            let reader = match &mut source.reader {
                Some(reader) => reader,
                closed => {
                    let archived = source.archived.take().filter(|_| !source.path.exists());
                    let path = archived.unwrap_or_else(|| source.path.clone());
                    closed.insert(Box::new(Reader::open(path, range)?))
                }
            };
            if source.records.is_empty()
                && let Next::Records(records) = reader.read_on()?
            {
                source.records.extend(records.iter().map(logs::record));
            }
            if let Some(next) = source.records.front() {
                self.0.insert((next.at_ns, number), source);
            }
        }
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_logs_are_merged_by_time() {
        let directory = tempfile::tempdir().unwrap();
        let mut merge = Merge::default();
        for (number, seconds) in (0..).zip([[2, 5], [1, 3], [4, 6]]) {
            let line = |second| {
                format!(
                    "{{\"log\":\"x\",\"stream\":\"stdout\",\"time\":\"1970-01-01T00:00:0{second}.000000000Z\"}}\n"
                )
            };
            let path = directory.path().join(format!("log{number}"));
            std::fs::write(&path, seconds.map(line).concat()).unwrap();
            merge.add(
                number,
                seconds[0] * 1_000_000_000,
                directory.path().join("gone"),
                Some(path),
            );
        }
        let records = merge.take(Range::default()).unwrap();
        assert_eq!(
            Vec::from_iter(records.iter().map(|record| record.source)),
            [1, 0, 1, 2, 0, 2]
        );
    }
}
