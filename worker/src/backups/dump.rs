//! Runs the commands that dump a database and load it again, in the container of a task.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use skep_proto::ids::TaskId;
use skep_proto::wire;
use skep_runtime::runtime::{Container, ExecPlan, Privileges, Process, Streams};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::staged_dump::Staged;
use super::stream::{CHUNK, Consumer, MAX_PRODUCER_SILENCE, Producer, Verdict};
use super::{
    BackupError, Backups, Repository, blocking, check_space, create_private, listeners, origin,
    restic, snapshot, staging,
};

/// Otherwise `pg_dump | gzip` and `pg_dump >file; cat file` would succeed when `pg_dump` fails. An old dash lacks
/// `pipefail`, so bash stands in for it. At the task's memory limit, the kernel is to kill the command, not the database.
const SHELL_SCRIPT: &str = r#"{ echo 1000 >/proc/self/oom_score_adj; } 2>/dev/null
for shell in /bin/sh bash; do
  "$shell" -o pipefail -c : 2>/dev/null && exec "$shell" -o pipefail -ec "$0"
done
case $0 in *[!\|]\|[!\|]*)
  echo "no shell of the image has pipefail, so a failure in a pipeline would go unnoticed; use no | in the command" >&2; exit 2
esac
exec /bin/sh -ec "$0""#;
/// A load command gets no input for this long. If it fails meanwhile, it has loaded nothing, and can be repeated.
const CONNECT_TIME: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Bytes from the end of a command's error output that its failure quotes.
const MAX_QUOTED: usize = 300;

/// Returns the container of a running task.
pub(super) fn container(backups: &Backups, task: &[u8]) -> Result<Container, BackupError> {
    let task: TaskId =
        wire::id(task, "task").map_err(|error| BackupError::Refused(error.to_string()))?;
    let id = task.to_string();
    let containers = backups.0.standalone.containers().runs();
    let container = containers
        .into_iter()
        .find(|container| container.id() == id && container.ended().is_none());
    container.ok_or_else(|| BackupError::Busy(format!("task {id} is not running")))
}

async fn start(
    backups: &Backups,
    task: &[u8],
    command: String,
    streams: Streams,
) -> Result<Process, BackupError> {
    let container = container(backups, task)?;
    let plan = ExecPlan {
        args: vec![
            "/bin/sh".to_owned(),
            "-c".to_owned(),
            SHELL_SCRIPT.to_owned(),
            command,
        ],
        env: Vec::new(),
        cwd: None,
        user: None,
        privileges: Privileges::Container,
        streams,
    };
    container.exec(&plan).await.map_err(|error| {
        let cause = skep_proto::error::with_causes(&error);
        BackupError::Failed(format!(
            "cannot run /bin/sh in task {}: {cause}",
            container.id()
        ))
    })
}

/// The first error that a command has printed. Clients such as `psql` go on after one, and exit with 0.
pub(super) type FirstError = Arc<OnceLock<String>>;

/// Every load of `pg_dumpall` finds that its own role exists already.
fn find_error(output: &[u8]) -> Option<String> {
    let is_error = |line: &&str| {
        let mut words = line.split([' ', ':', '(', ')', '[', ']']);
        words.any(|word| word == "ERR" || word.eq_ignore_ascii_case("error"))
            && !line.ends_with("already exists")
    };
    let text = String::from_utf8_lossy(output);
    let line = text.lines().find(is_error)?.replace(char::is_control, " ");
    Some(line.chars().take(MAX_QUOTED).collect())
}

/// Reads the error output in the background. Dropping the result kills the command.
fn verdict(mut process: Process, name: &'static str, first_error: FirstError) -> Verdict {
    let ended = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut tail = Vec::new();
        let observe = |output: &[u8]| {
            if let Some(line) = find_error(output) {
                first_error.get_or_init(|| line);
            }
        };
        if let Some(errors) = &mut process.errors {
            tokio::select! {
                () = restic::read_tail(errors, &mut tail, &observe) => {}
                () = process.control.lingers() => {}
            }
        }
        // The last line may have no end.
        observe(&tail);
        (process.control.wait().await.code, tail)
    }));
    Box::pin(async move {
        let (code, tail) = ended
            .await
            .map_err(|error| BackupError::Failed(error.to_string()))?;
        if code == 0 {
            return Ok(());
        }
        let quoted = String::from_utf8_lossy(&tail[tail.len().saturating_sub(MAX_QUOTED)..]);
        let quoted = quoted.trim().replace(char::is_control, " ");
        Err(BackupError::Refused(format!(
            "the {name} command exited with code {code}: {quoted}"
        )))
    })
}

fn no_pipe() -> BackupError {
    BackupError::Failed("the command has no pipes".to_owned())
}

impl Staged {
    async fn write(&self, mut producer: Producer) -> Result<(), BackupError> {
        let path = self.file();
        let failed = |error| BackupError::files("write", &path, &error);
        let stalled = |_| BackupError::Refused("the dump command has stalled".to_owned());
        create_private(&self.directory)?;
        let mut file = tokio::fs::File::create(&path).await.map_err(failed)?;

        let (mut buffer, mut is_empty) = (vec![0; CHUNK], true);
        loop {
            let read = timeout(MAX_PRODUCER_SILENCE, producer.output.read(&mut buffer)).await;
            let count = read.map_err(stalled)?.map_err(failed)?;
            if count == 0 {
                break;
            }
            check_space(&self.directory, count as u64, "the dump")?;
            file.write_all(&buffer[..count]).await.map_err(failed)?;
            is_empty = false;
        }
        file.flush().await.map_err(failed)?;

        timeout(MAX_PRODUCER_SILENCE, producer.verdict)
            .await
            .map_err(stalled)??;
        if is_empty {
            return Err(BackupError::Refused(
                "the dump command has printed nothing".to_owned(),
            ));
        }
        Ok(())
    }
}

/// Saves the output of a command in place of the sources of `entry`, and the files of those that it does not cover.
pub(super) async fn save(
    backups: &Backups,
    repository: &Repository<'_>,
    mut entry: wire::BackupEntry,
    dump: wire::TaskCommand,
    max_pause: Duration,
) -> Result<wire::SaveSnapshotResponse, BackupError> {
    repository
        .activity
        .enter("saving the output of the dump command");
    if entry.files.is_empty() {
        backups.discard_staging(&entry.service).await?;
    }

    let node = backups.clone();
    let entry = blocking(move || {
        node.check_current(&Vec::from_iter(entry.sources.keys().cloned()))?;
        entry.dump = true;
        let dumped = entry.sources.iter_mut();
        for (source, size) in dumped.filter(|(source, _)| !entry.files.contains(source)) {
            let path = node.path_of(source)?;
            if !path.is_dir() {
                return Err(BackupError::Refused(format!(
                    "{source} is no directory, so no dump could be loaded into it"
                )));
            }
            // A restore needs about this much space.
            *size = staging::used_bytes(&path);
            origin::mark(&path, entry.time_ms);
            let origin = origin::read(&path).or_else(|| origin::identity(&path));
            entry
                .origins
                .extend(origin.map(|origin| (source.clone(), origin)));
        }
        Ok(entry)
    })
    .await?;

    let listens = listeners::listens(&container(backups, &dump.task)?).await;
    let mut process = start(backups, &dump.task, dump.command, Streams::Output).await?;
    let producer = Producer {
        output: process.output.take().ok_or_else(no_pipe)?,
        verdict: verdict(process, "dump", FirstError::default()),
    };
    let tag = listens.then_some(snapshot::LISTENS);
    if entry.files.is_empty() {
        return repository
            .save_stream(&entry, snapshot::DUMP_FILE, tag, producer)
            .await;
    }

    // The files come second, so they have all that the dump refers to.
    let directory = backups.0.volumes.temporary_path();
    let staged = Staged { directory, tag };
    staged.write(producer).await?;
    backups
        .save_files(repository, entry, max_pause, Some(&staged))
        .await
}

/// Returns the size of a dump. The command fails until its server accepts connections, so it is repeated for up to `limit`;
/// the inner error is its last failure.
pub(super) async fn measure(
    backups: &Backups,
    task: &[u8],
    command: &str,
    limit: Duration,
) -> Result<Result<u64, BackupError>, BackupError> {
    let started = Instant::now();
    loop {
        let measured = measure_once(backups, task, command).await?;
        if measured.is_ok() || started.elapsed() >= limit {
            return Ok(measured);
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Reads all of the output: PostgreSQL as a container's first process takes an orphaned `pg_dump` that is killed for a crash.
async fn measure_once(
    backups: &Backups,
    task: &[u8],
    command: &str,
) -> Result<Result<u64, BackupError>, BackupError> {
    let mut process = start(backups, task, command.to_owned(), Streams::Output).await?;
    let mut output = process.output.take().ok_or_else(no_pipe)?;
    let verdict = verdict(process, "dump", FirstError::default());
    let stalled = |_| BackupError::Refused("the dump command has stalled".to_owned());

    let mut buffer = vec![0; CHUNK];
    let mut bytes = 0;
    loop {
        match timeout(MAX_PRODUCER_SILENCE, output.read(&mut buffer))
            .await
            .map_err(stalled)?
        {
            Ok(0) => break,
            Ok(count) => bytes += count as u64,
            Err(error) => {
                return Err(BackupError::Failed(format!(
                    "cannot read the dump: {error}"
                )));
            }
        }
    }
    let ended = timeout(MAX_PRODUCER_SILENCE, verdict)
        .await
        .map_err(stalled)?;
    Ok(ended.map(|()| bytes))
}

/// Starts a load command, again and again while it fails at once, as it does until its database accepts connections.
pub(super) async fn start_load(
    backups: &Backups,
    load: &wire::TaskCommand,
    limit: Duration,
) -> Result<(Consumer, FirstError), BackupError> {
    let started = Instant::now();
    loop {
        let command = format!("exec >&2; {}", load.command);
        let mut process = start(backups, &load.task, command, Streams::All).await?;
        let input = process.input.take().ok_or_else(no_pipe)?;
        let first_error = FirstError::default();
        let mut verdict = verdict(process, "load", Arc::clone(&first_error));
        match timeout(CONNECT_TIME, &mut verdict).await {
            Err(_) => return Ok((Consumer { input, verdict }, first_error)),
            Ok(Ok(())) => {
                return Err(BackupError::Refused(
                    "the load command exited without reading the dump".to_owned(),
                ));
            }
            Ok(Err(error)) if started.elapsed() >= limit => {
                return Err(BackupError::Busy(error.to_string()));
            }
            Ok(Err(_)) => sleep(RETRY_PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_errors_of_database_clients_are_recognised() {
        for (line, is_error) in [
            (
                r#"psql:<stdin>:9: ERROR:  relation "t" does not exist"#,
                true,
            ),
            ("ERROR 1062 (23000) at line 4: Duplicate entry", true),
            (r#"ERROR:  role "postgres" already exists"#, false),
            ("continuing through error: E11000 duplicate key", true),
            ("errors: 0, replies: 9", false),
        ] {
            let found = super::find_error(format!("SET\n{line}\nCOPY 5\n").as_bytes());
            assert_eq!(found.as_deref(), is_error.then_some(line));
        }
    }

    #[test]
    fn no_shell_hides_a_failure_in_a_pipeline_or_a_list() {
        for path in ["/usr/bin:/bin", "/nowhere"] {
            for (command, succeeds) in [
                ("false | true", false),
                ("false; true", false),
                ("false || true", true),
                (
                    "read score </proc/self/oom_score_adj; test $score = 1000",
                    true,
                ),
            ] {
                let mut shell = std::process::Command::new("/bin/sh");
                let ended = shell
                    .env("PATH", path)
                    .args(["-c", super::SHELL_SCRIPT, command])
                    .output();
                assert_eq!(
                    ended.unwrap().status.success(),
                    succeeds,
                    "{command} with {path}"
                );
            }
        }
    }
}
