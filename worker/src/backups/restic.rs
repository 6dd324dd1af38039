//! Runs restic once: in its sandbox and its cgroups, and for no longer than its caller waits.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rustix::fs::{CWD, FileType, Mode};
use skep_proto::backup::{self, Environment, Variables};
use skep_proto::spec::IoControl;
use skep_proto::unit::{bytes_text, duration_text};
use skep_proto::wire::BackupRepository;
use skep_runtime::cgroup::{BACKUPS_PREFIX, CgroupError, Cgroups, Limits};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::Notify;

use super::activity::{Activity, Counters, MAX_STALL};
use super::sandbox::{self, Bind, Plan, RESTIC_SUBCOMMAND};
use super::stream::{Consumer, Producer};
use super::{BackupError, Backups, blocking, create_private, proxy, snapshot};

/// Where a repository that is a directory appears in the sandbox.
const REPOSITORY: &str = "/repository";
/// What ssh reads for an SFTP repository.
const SSH_FILES: [&str; 4] = [
    "/root/.ssh",
    "/etc/ssh/ssh_config",
    "/etc/ssh/ssh_config.d",
    "/etc/ssh/ssh_known_hosts",
];
/// restic's buffers grow with the number of its threads.
const MAX_THREADS: usize = 4;
/// restic takes about 90 MiB as it starts, which is faster than the node could notice a lack of memory and stop it.
const MIN_AVAILABLE: u64 = 128 << 20;
/// A quarter of a container's default.
const CPU_SHARES: u64 = 256;
/// Bytes that are kept of the end of restic's error output, which may have a line for each file.
const MAX_ERRORS: usize = 16 << 10;
/// A shorter value, such as a region or a count, is no credential, and hiding it would garble the message.
const MIN_SECRET: usize = 4;

/// How long restic may try to open the repository with one reading of its variables.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// From one look whether the sandbox has opened its FIFO to the next.
const FIFO_POLL: Duration = Duration::from_millis(10);

/// One command of restic.
#[derive(Default)]
pub(super) struct Job {
    pub(super) args: Vec<String>,
    pub(super) timeout: Duration,
    /// What it finds in its working directory, by the path there. Only a restore may write to it.
    pub(super) data: Vec<(String, PathBuf)>,
    pub(super) producer: Option<Producer>,
    pub(super) consumer: Option<Consumer>,
    /// It starts with an empty cache, so that it sees only what another machine would.
    pub(super) distrusts_cache: bool,
    pub(super) activity: Arc<Activity>,
    /// The name and the content of a file in its working directory, which is written to no disk.
    pub(super) file: Option<(&'static str, Vec<u8>)>,
    pub(super) restores: bool,
    /// It removes the locks that were taken under this host name.
    pub(super) unlocks: Option<String>,
}

/// How restic has ended.
pub(super) struct Ended {
    pub(super) code: Option<i32>,
    pub(super) output: Vec<u8>,
    /// The end of its error output, which may hold credentials. restic reports some failures only there.
    pub(super) errors: String,
    /// The bytes that a producer has written.
    pub(super) produced: u64,
    pub(super) has_timed_out: bool,
    /// The cause of a failure, without credentials.
    pub(super) reason: String,
}

/// Returns the path of restic in the daemon's `PATH`.
pub(super) fn find_program() -> Result<PathBuf, BackupError> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin".into());
    let mut programs = std::env::split_paths(&path).map(|directory| directory.join("restic"));
    programs.find(|program| program.is_file()).ok_or_else(|| {
        BackupError::Refused(
            "restic is not installed; install the package restic, for example with: apt install restic".to_owned(),
        )
    })
}

/// Returns the host name under which a node's restic takes locks.
pub(super) fn lock_host(node: Option<skep_proto::ids::NodeId>) -> String {
    node.map_or_else(|| "skep".to_owned(), |node| format!("skep-{node}"))
}

/// Returns the password as restic reads it from a file: without the byte order mark that editors on Windows add.
pub(super) fn password(repository: &BackupRepository) -> &str {
    skep_proto::text::without_bom(&repository.password).trim()
}

pub(super) async fn run(
    backups: &Backups,
    repository: &BackupRepository,
    job: Job,
) -> Result<Ended, BackupError> {
    let opens = |variables| async move {
        let probe = Job {
            args: ["cat", "config", "--no-lock"].map(str::to_owned).into(),
            timeout: PROBE_TIMEOUT,
            ..Job::default()
        };
        let ended = run_with(backups, repository, variables, probe).await;
        ended.is_ok_and(|ended| ended.code == Some(0))
    };
    let variables = backups.0.reading.choose(repository, opens).await?;
    run_with(backups, repository, variables, job).await
}

/// A directory for one run, which is removed on drop.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let paths = vec![std::mem::take(&mut self.0)];
        drop(skep_runtime::blocking::spawn(|| {
            skep_fs::cleanup::start(paths, skep_fs::tree::remove)
        }));
    }
}

fn not_run(error: impl std::fmt::Display) -> BackupError {
    BackupError::Failed(format!("cannot run restic: {error}"))
}

async fn run_with(
    backups: &Backups,
    repository: &BackupRepository,
    variables: Variables,
    job: Job,
) -> Result<Ended, BackupError> {
    let scratch = Scratch(backups.0.volumes.temporary_path());
    let directory = scratch.0.clone();
    let node = backups.clone();
    let settings = repository.clone();
    let planned =
        blocking(move || Ok((plan(&node, &settings, &variables, &job, &directory)?, job)));
    // A repository on a share may hang.
    let planned = tokio::time::timeout(MAX_STALL, planned).await;
    let (plan, mut job) = planned.map_err(|_| {
        BackupError::Stalled("the disk or the repository's directory does not respond".to_owned())
    })??;

    let mut child = Command::new("/proc/self/exe");
    child.arg0("skep").arg(RESTIC_SUBCOMMAND).env_clear();
    child
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let ended = attend(child.spawn().map_err(not_run)?, &plan, &mut job, repository).await?;
    if let Some(consumer) = job.consumer.filter(|_| ended.code == Some(0)) {
        consumer.finish(&job.activity).await?;
    }
    Ok(ended)
}

/// Serves the streams of the sandbox until it exits or is given up.
async fn attend(
    mut child: Child,
    plan: &Plan,
    job: &mut Job,
    repository: &BackupRepository,
) -> Result<Ended, BackupError> {
    let mut input = serde_json::to_vec(plan).map_err(not_run)?;
    input.push(b'\n');
    input.extend(job.file.take().unwrap_or_default().1);
    let pipes = child.stdin.take().zip(child.stdout.take());
    let ((stdin, mut stdout), mut stderr) = pipes
        .zip(child.stderr.take())
        .ok_or_else(|| not_run("it has no pipes"))?;

    let activity = &*job.activity;
    let pid = child.id();
    let sample =
        || Counters::of_restic(&plan.cgroups.first()?.with_file_name("cgroup.procs"), pid?);
    let complain =
        |errors: &[u8]| activity.complain(cause(&String::from_utf8_lossy(errors), repository));

    let mut output = Vec::new();
    let mut errors = Vec::new();
    let read_output = async {
        if let Some(consumer) = &mut job.consumer {
            return consumer.copy_from(&mut stdout, activity).await;
        }
        let mut stdout = stdout.take(backup::MAX_STATE_BYTES as u64);
        stdout
            .read_to_end(&mut output)
            .await
            .map(drop)
            .map_err(not_run)
    };
    let work = async {
        tokio::try_join!(
            read_output,
            read_tail(&mut stderr, &mut errors, &complain).map(Ok)
        )?;
        child.wait().await.map_err(not_run)
    };

    let mut produced = 0;
    let is_whole = Notify::new();
    let produce = async {
        if let Some((producer, fifo)) = job.producer.take().zip(plan.input.as_ref()) {
            produced = producer
                .copy_to(&mut open_fifo(fifo).await?, activity)
                .await?;
            is_whole.notify_one();
        }
        Ok(())
    };

    // Dropping the input ends the sandbox, also when this future is dropped.
    let code = tokio::select! {
        status = work => Ok(status?.code()),
        Err(error) = produce => return Err(error),
        never = feed(stdin, input, &is_whole) => match never {},
        () = activity.restic_stalls(&sample) => Err(format!("made no progress for {}", duration_text(MAX_STALL))),
        () = tokio::time::sleep(job.timeout) => Err(format!("did not end within {}", duration_text(job.timeout))),
    };

    let errors = String::from_utf8_lossy(&errors).into_owned();
    Ok(Ended {
        reason: reason(
            &job.args,
            code.as_ref().copied().map_err(String::as_str),
            &errors,
            repository,
        ),
        has_timed_out: code.is_err(),
        code: code.unwrap_or_default(),
        output,
        errors,
        produced,
    })
}

/// `code` is restic's exit code, or says why it was given up.
fn reason(
    args: &[String],
    code: Result<Option<i32>, &str>,
    errors: &str,
    repository: &BackupRepository,
) -> String {
    let command = args.first().map_or("", String::as_str);
    let cause = cause(errors, repository);
    match code {
        Err(timeout) if cause.is_empty() => format!("restic {command} {timeout}"),
        Err(timeout) => format!("restic {command} {timeout}: {cause}"),
        Ok(None | Some(137)) => format!(
            "restic {command} was killed; free memory on the node or, if it reached its memory limit of {}, raise that with: skep backup config --limit-memory",
            bytes_text(repository.memory_bytes)
        ),
        Ok(Some(0)) => format!("restic {command} did not do all of its work: {cause}"),
        Ok(Some(code)) => format!("restic {command} failed with exit code {code}: {cause}"),
    }
}

/// Waits until the sandbox has opened the other end.
async fn open_fifo(path: &Path) -> Result<pipe::Sender, BackupError> {
    loop {
        match pipe::OpenOptions::new().open_sender(path) {
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) => {
                tokio::time::sleep(FIFO_POLL).await
            }
            opened => return opened.map_err(not_run),
        }
    }
}

/// Sends the plan, and then a sign of life every second.
async fn feed(mut stdin: ChildStdin, input: Vec<u8>, is_whole: &Notify) -> ! {
    // A sandbox that has exited says why.
    let _ = stdin.write_all(&input).await;
    drop(input);
    loop {
        let notified = tokio::time::timeout(Duration::from_secs(1), is_whole.notified()).await;
        let _ = stdin
            .write_u8(notified.map_or(b'.', |()| sandbox::END_OF_INPUT))
            .await;
    }
}

/// Keeps the end of an error output, and shows it to `observe` up to each new end of a line.
pub(super) async fn read_tail(
    stderr: &mut (dyn AsyncRead + Send + Unpin),
    tail: &mut Vec<u8>,
    observe: &(dyn Fn(&[u8]) + Sync),
) {
    let mut buffer = vec![0; MAX_ERRORS];
    while let Ok(length @ 1..) = stderr.read(&mut buffer).await {
        tail.extend(&buffer[..length]);
        if let Some(end) = buffer[..length].iter().rposition(|byte| *byte == b'\n') {
            observe(&tail[..=tail.len() - length + end]);
        }
        tail.drain(..tail.len().saturating_sub(MAX_ERRORS));
    }
}

/// Returns the lines of restic's error output that say most, on one line and without credentials.
fn cause(errors: &str, repository: &BackupRepository) -> String {
    let mut errors = errors.to_owned();
    let readings = Environment::parse(&repository.environment)
        .map(|parsed| [parsed.literal.unwrap_or_default(), parsed.variables])
        .unwrap_or_default();
    let proxies = proxy::variables(&Variables::new());
    let with_login = proxies.iter().filter(|(_, address)| address.contains('@'));
    let values = readings.iter().flatten().chain(with_login);
    let values = values.map(|(_, value)| value.as_str());
    for secret in values
        .chain([password(repository)])
        .filter(|value| value.len() >= MIN_SECRET)
    {
        errors = errors
            .replace(secret, "********")
            .replace(&snapshot::encode(secret), "********");
    }
    if repository.location.starts_with('/') {
        errors = errors.replace(REPOSITORY, &repository.location);
    }

    // With --json, restic 0.18 wraps its last message in an object.
    let unwrapped = |line: &str| {
        let object: serde_json::Value = serde_json::from_str(line).ok()?;
        Some(object.get("message")?.as_str()?.replace('\n', " "))
    };
    let lines = errors
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty());
    let lines =
        Vec::from_iter(lines.map(|line| unwrapped(line).unwrap_or_else(|| line.to_owned())));
    // restic 0.14 follows some errors with a stack trace.
    let is_frame = |line: &String| line.starts_with("github.com/") || line.starts_with("main.");
    let lines = &lines[..lines.iter().position(is_frame).unwrap_or(lines.len())];
    // After a check, restic 0.18 follows its findings with paragraphs of advice.
    let advice = lines
        .iter()
        .position(|line| line.starts_with("The repository "));
    let lines = &lines[..advice.filter(|at| *at > 0).unwrap_or(lines.len())];
    lines[lines.len().saturating_sub(4)..].join("; ")
}

/// Returns what restic sees of the machine, besides its system files.
fn binds(
    repository: &BackupRepository,
    job: &Job,
    cache: &Path,
    temporary: &Path,
) -> Result<Vec<Bind>, BackupError> {
    let bind = |source: &Path, target: &str, is_writable| Bind {
        source: source.to_owned(),
        target: target.into(),
        is_writable,
    };
    let mut binds = vec![
        bind(&find_program()?, sandbox::PROGRAM, false),
        bind(cache, "/cache", true),
        bind(temporary, "/tmp", true),
    ];
    binds.extend(
        job.data
            .iter()
            .map(|(path, data)| bind(data, &format!("{}/{path}", sandbox::DATA), job.restores)),
    );
    let location = &repository.location;
    if location.starts_with('/') {
        if !Path::new(location).is_dir() {
            return Err(BackupError::Refused(format!(
                "the repository {location} does not exist on this node; mount it there"
            )));
        }
        binds.push(bind(Path::new(location), REPOSITORY, true));
    } else if location.starts_with("sftp:") {
        let files = SSH_FILES
            .into_iter()
            .filter(|file| Path::new(file).exists());
        binds.extend(files.map(|file| bind(Path::new(file), file, false)));
    }

    Ok(binds)
}

fn plan(
    backups: &Backups,
    repository: &BackupRepository,
    variables: &Variables,
    job: &Job,
    scratch: &Path,
) -> Result<Plan, BackupError> {
    let own = backups.directory().join("restic");
    let [root, mut cache, temporary] = ["root", "cache", "tmp"].map(|name| own.join(name));
    let mut args = Vec::new();
    if job.distrusts_cache {
        cache = scratch.join("cache");
        // The user's variables may name another directory.
        args.push("--cache-dir=/cache".to_owned());
    }
    if !repository.cacert.is_empty() {
        args.push(format!("--cacert={}", sandbox::CACERT));
    }
    for directory in [&root, &cache, &temporary] {
        create_private(directory)?;
    }

    let input = job.producer.as_ref().map(|_| scratch.join("input"));
    if let Some(fifo) = &input {
        create_private(scratch)?;
        rustix::fs::mknodat(CWD, fifo, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)
            .map_err(not_run)?;
    }

    let rate = (repository.io_bytes_per_second >> 10).max(1);
    let limits = ["upload", "download"].map(|direction| format!("--limit-{direction}={rate}"));
    let unlimited = |error: CgroupError| {
        let cause = skep_proto::error::with_causes(&error);
        BackupError::Failed(format!("cannot limit restic: {cause}"))
    };
    let parent = Cgroups::open(&backups.0.standalone.config().cgroup_parent).map_err(unlimited)?;
    check_memory(&parent)?;
    let cgroups = cgroups(&parent, repository, &own).map_err(unlimited)?;
    Ok(Plan {
        args: [&limits[..], &args, &job.args].concat(),
        env: environment(repository, variables),
        hostname: (job.unlocks.clone()).unwrap_or_else(|| lock_host(backups.0.volumes.node())),
        cgroups,
        root,
        binds: binds(repository, job, &cache, &temporary)?,
        input,
        cacert: repository.cacert.clone(),
        file: (job.file.as_ref()).map(|(name, bytes)| ((*name).to_owned(), bytes.len() as u64)),
        restores: job.restores,
        unlocks: job.unlocks.is_some(),
    })
}

fn check_memory(cgroups: &Cgroups) -> Result<(), BackupError> {
    match cgroups.available_memory() {
        Some(bytes) if bytes < MIN_AVAILABLE => Err(BackupError::Failed(format!(
            "not enough memory for restic: it needs {}, and the services leave {}; free memory on the node",
            bytes_text(MIN_AVAILABLE),
            bytes_text(bytes >> 20 << 20)
        ))),
        _ => Ok(()),
    }
}

fn environment(repository: &BackupRepository, given: &Variables) -> Variables {
    let value = |name: &str| {
        given
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| snapshot::encode(value))
    };

    let mut location = repository.location.clone();
    if location.starts_with('/') {
        REPOSITORY.clone_into(&mut location);
    } else if location.starts_with("rest:")
        && let Some((user, password)) =
            value("RESTIC_REST_USERNAME").zip(value("RESTIC_REST_PASSWORD"))
    {
        // restic 0.14 reads them only from the address.
        location = location.replacen("://", &format!("://{user}:{password}@"), 1);
    }

    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(MAX_THREADS);
    let (threads, heap) = (
        threads.to_string(),
        (repository.memory_bytes / 4 * 3).to_string(),
    );
    let defaults = [
        ("PATH", "/usr/local/bin:/usr/bin:/bin"),
        ("HOME", "/root"),
        ("GOMAXPROCS", &*threads),
        // The garbage collector then works harder before the cgroup's limit is reached.
        ("GOMEMLIMIT", &*heap),
        ("RESTIC_CACHE_DIR", "/cache"),
        ("RESTIC_REPOSITORY", &*location),
        ("RESTIC_PASSWORD", password(repository)),
    ];
    let defaults = defaults.map(|(name, value)| (name.to_owned(), value.to_owned()));
    [&defaults[..], &proxy::variables(given), given].concat()
}

/// Creates the cgroups that all restic processes with these limits share, and returns the files by which to enter them.
fn cgroups(
    cgroups: &Cgroups,
    repository: &BackupRepository,
    directory: &Path,
) -> Result<Vec<PathBuf>, CgroupError> {
    let (memory, rate) = (repository.memory_bytes, repository.io_bytes_per_second);
    let mut limits = Limits {
        memory_bytes: Some(memory),
        cpu_shares: Some(CPU_SHARES),
        ..Limits::default()
    };
    let throttled = disk_of(directory).and_then(|(major, minor)| {
        let rates = [IoControl::ReadBps, IoControl::WriteBps]
            .map(|control| ((control, major, minor), rate));
        limits.disks = rates.into();
        cgroups
            .make(&format!("{BACKUPS_PREFIX}{memory}-{rate}"), &limits)
            .ok()
    });
    // Btrfs and ZFS name no disk, and a kernel may lack the controller. restic's own limits remain.
    limits.disks.clear();
    let group = throttled.map_or_else(
        || cgroups.make(&format!("{BACKUPS_PREFIX}{memory}"), &limits),
        Ok,
    )?;

    let plan = group.plan();
    let path = |text: &std::ffi::CString| PathBuf::from(OsStr::from_bytes(text.as_bytes()));
    let unified = plan
        .unified
        .as_ref()
        .map(|group| path(group).join("cgroup.procs"));
    Ok(plan.tasks.iter().map(path).chain(unified).collect())
}

/// Returns the numbers of the whole disk that a path is on.
fn disk_of(path: &Path) -> Option<(i64, i64)> {
    let device = path.metadata().ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let mut directory = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    if directory.join("partition").exists() {
        directory.push("..");
    }
    let numbers = std::fs::read_to_string(directory.join("dev")).ok()?;
    let (major, minor) = numbers.trim().split_once(':')?;
    major.parse().ok().zip(minor.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_password() {
        let repository = BackupRepository {
            password: "\u{feff}sesame".to_owned(),
            ..Default::default()
        };
        let variables = environment(&repository, &Vec::new());
        assert!(variables.contains(&("RESTIC_PASSWORD".to_owned(), "sesame".to_owned())));
    }

    #[test]
    fn the_cause_of_a_failure_has_no_credential_and_no_stack_trace() {
        let repository = BackupRepository {
            location: "rest:https://host/".to_owned(),
            password: "sesame".to_owned(),
            environment: "RESTIC_REST_USERNAME=anna\nRESTIC_REST_PASSWORD=a/b@c # new".to_owned(),
            ..Default::default()
        };
        let given = Environment::parse(&repository.environment).unwrap();
        let variables = environment(&repository, &given.variables);
        let (_, location) = variables
            .iter()
            .find(|(name, _)| name == "RESTIC_REPOSITORY")
            .unwrap();
        assert_eq!(location, "rest:https://anna:a%2Fb%40c@host/");

        let errors = format!(
            "sesame a/b@c\n\n{{\"message\":\"Fatal: {location}\"}}\nmain.main\n\tmain.go:1\n"
        );
        assert_eq!(
            cause(&errors, &repository),
            "******** ********; Fatal: rest:https://********:********@host/"
        );
    }
}
