//! Runs the container of a step to its end, and forwards its output.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use rustix::time::{ClockId, clock_gettime};
use skep_image::ImagePlatform;
use skep_runtime::bundle::{ContainerPlan, Network};
use skep_runtime::logs::{Next, Range, Reader, Stream};
use skep_runtime::runtime::{Container, Ended, RuntimeError};

use crate::job::{Job, with_causes};
use crate::options::Event;

/// How often the log is read.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A container is killed this long after the daemon, even if the daemon is never started again.
const LEASE: Duration = Duration::from_secs(120);
const LEASE_RENEWAL: Duration = Duration::from_secs(10);
const CANNOT_EXECUTE: i32 = 126;

/// Fails unless the command exits with 0. The container is removed in any case.
pub fn run(
    job: &Job<'_>,
    step: u32,
    plan: ContainerPlan,
    platform: &ImagePlatform,
) -> io::Result<()> {
    let (runtime, handle) = (job.shared.runtime()?, &job.waiter.handle);
    let (command, is_offline) = (plan.args.clone(), plan.network == Network::New);
    let mut bundle = job.options.limits.bundle(plan).map_err(io::Error::other)?;
    bundle.confine(skep_proto::spec::profiles::DEFAULT)?;
    // Its changes become durable as a layer.
    bundle.volatile = true;
    let container = handle.block_on(runtime.create(&bundle)).map_err(failure)?;
    let not_started = |error: io::Error| match platform.is_own() {
        true => error,
        false => io::Error::other(format!(
            "{error}; the stage is for {platform}, so RUN needs an emulator in binfmt_misc, such as qemu-user-static, \
             or a stage with FROM --platform=$BUILDPLATFORM"
        )),
    };
    let mut renewals = None;
    let mut execute = || {
        if let Some(namespace) = container.network_namespace()
            && is_offline
        {
            raise_loopback(&namespace)?;
        }
        handle
            .block_on(container.start())
            .map_err(failure)
            .map_err(not_started)?;
        renewals = Some(handle.spawn(renew_lease(container.clone())));
        let Ended { code, reason, .. } = follow(job, step, &container)?;
        let Some(error) = reason.map(io::Error::other) else {
            return Ok(());
        };
        let command = command.clone();
        job.tell(Event::Exited {
            step,
            command,
            code,
        });
        Err(if code == CANNOT_EXECUTE {
            not_started(error)
        } else {
            error
        })
    };
    let result = execute();
    renewals.inspect(|task| task.abort());
    let deleted = handle.block_on(container.delete());
    result.and(deleted.map_err(failure))
}

fn failure(error: RuntimeError) -> io::Error {
    match error {
        // The container's ID would tell the user nothing.
        RuntimeError::Start { act, source, .. } => {
            io::Error::other(format!("cannot {act}: {source}"))
        }
        other => with_causes(&other),
    }
}

async fn renew_lease(container: Container) {
    loop {
        let now = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default();
        // It fails if the command has ended.
        drop(container.lease(now + LEASE).await);
        tokio::time::sleep(LEASE_RENEWAL).await;
    }
}

fn follow(job: &Job<'_>, step: u32, container: &Container) -> io::Result<Ended> {
    let mut log = Reader::open(container.log_path(), Range::default())?;
    loop {
        let wait = async { tokio::time::timeout(POLL_INTERVAL, container.wait()).await };
        let ended = job.waiter.wait(wait)?;
        while let Next::Records(records) = log.read_on()? {
            for records in records.chunk_by(|one, other| one.stream == other.stream) {
                let bytes: Vec<u8> = records.iter().flat_map(|it| &it.line).copied().collect();
                let text = String::from_utf8_lossy(&bytes).into_owned();
                let stderr = records.iter().any(|it| it.stream == Stream::Errors);
                job.tell(Event::Output { step, text, stderr });
            }
            job.waiter.check()?;
        }
        if let Ok(ended) = ended {
            return Ok(ended);
        }
    }
}

/// Brings up the loopback interface of a new network namespace.
fn raise_loopback(namespace: &Path) -> io::Result<()> {
    let raise = || -> io::Result<()> {
        let namespace = File::open(namespace)?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        let (family, kind) = (AddressFamily::NETLINK, SocketType::RAW);
        let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
        // An nlmsghdr for RTM_NEWLINK that asks for an acknowledgement, and an ifinfomsg that sets IFF_UP on interface 1.
        let mut request = Vec::from(32_u32.to_ne_bytes());
        request.extend([16_u16, 5].into_iter().flat_map(u16::to_ne_bytes));
        request.extend(
            [0_u32, 0, 0, 1, 1, 1]
                .into_iter()
                .flat_map(u32::to_ne_bytes),
        );
        rustix::io::write(&socket, &request)?;
        let mut response = [0_u8; 20];
        rustix::io::read(&socket, &mut response[..])?;
        let [.., a, b, c, d] = response;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    };
    // The thread stays in the namespace, so it is one that ends here.
    let raised = std::thread::scope(|scope| scope.spawn(raise).join());
    let raised = raised.unwrap_or_else(|_| Err(io::ErrorKind::Other.into()));
    raised.map_err(|it| io::Error::other(format!("cannot bring up the loopback interface: {it}")))
}
