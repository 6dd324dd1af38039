//! The proxy's process: opens its sockets as root, gives up all privileges, and runs until it is stopped.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use nix::sys::prctl;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{self, Gid, Uid};
use socket2::{Domain, Socket, Type};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};

use crate::access_log::COLLECT_INTERVAL;
use crate::context::Config;
use crate::control::Proxy;
use crate::predecessor;
use crate::server::ACCEPT_RETRY;

/// The first argument of the process. Its directory, the interface to the tasks and its two ports follow.
pub const SUBCOMMAND: &str = "route-proxy";
/// The control socket in its directory. Removing it stops the proxy.
pub const SOCKET: &str = "control.sock";
/// The line that it prints once it takes commands. Any other line says why it failed.
pub const READY: &str = "ready";
/// Distributions assign it to no user. Other programs run as `nobody`, and could signal the proxy.
const USER: u32 = 65_533;
const MAX_THREADS: usize = 16;
const BACKLOG: i32 = 4096;
/// How long requests may continue after a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the process, with the arguments after [`SUBCOMMAND`].
pub fn run(arguments: &[OsString]) -> ExitCode {
    let Err(error) = start(arguments) else {
        return ExitCode::SUCCESS;
    };
    // The daemon may be gone.
    let _ = writeln!(io::stdout(), "{error}");
    ExitCode::FAILURE
}

fn start(arguments: &[OsString]) -> io::Result<()> {
    let [directory, device, http, https] = arguments else {
        return Err(io::Error::other("only the daemon starts the proxy"));
    };
    let [http, https] = listeners(Path::new(directory), [http, https])?;
    let threads = std::thread::available_parallelism().map_or(1, |it| it.get().min(MAX_THREADS));
    let control = confine(Path::new(directory))
        .map_err(|error| io::Error::other(format!("cannot confine the proxy: {error}")))?;
    let config = Config {
        device: Some(device.to_string_lossy().into_owned()),
        workers: (0..threads)
            .map(|_| start_worker())
            .collect::<io::Result<_>>()?,
        ..Config::default()
    };
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let proxy = Proxy::new([http.try_into()?, https.try_into()?], config)?;
        serve(proxy, control.try_into()?).await
    })
}

/// Each thread has its own runtime, so that the tasks of one connection neither wake another thread nor contend for a lock.
fn start_worker() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
}

/// Returns a listener for each port: that of the proxy which this one replaces, or a new one.
fn listeners(directory: &Path, [http, https]: [&OsString; 2]) -> io::Result<[TcpListener; 2]> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut inherited = runtime.block_on(predecessor::replace(&directory.join(SOCKET)))?;
    drop(runtime);

    let mut take = |port: &OsString| {
        let port = port.to_string_lossy().parse().map_err(io::Error::other)?;
        let has_port = |listener: &mut TcpListener| {
            let address = listener.local_addr();
            address.is_ok_and(|address| address.port() == port)
        };
        let found = inherited.extract_if(.., has_port).next();
        found
            .map_or_else(|| listen(port), Ok)
            .map_err(|error| io::Error::other(format!("cannot listen on port {port}: {error}")))
    };
    Ok([take(http)?, take(https)?])
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let (socket, any) = match Socket::new(Domain::IPV6, Type::STREAM, None) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            (socket, IpAddr::from(Ipv6Addr::UNSPECIFIED))
        }
        Err(_) => (
            Socket::new(Domain::IPV4, Type::STREAM, None)?,
            Ipv4Addr::UNSPECIFIED.into(),
        ),
    };
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::new(any, port).into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Leaves the process with no file but its control socket, which it returns.
fn confine(directory: &Path) -> io::Result<UnixListener> {
    unistd::setsid()?;
    prctl::set_name(c"skep-proxy")?;
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o711))?;
    // The random generator reads files when it is first used.
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    random
        .fill(&mut [0])
        .map_err(|_| io::Error::other("no random numbers"))?;
    unistd::chroot(directory)?;
    unistd::chdir("/")?;
    if fs::exists(SOCKET)? {
        fs::remove_file(SOCKET)?;
    }
    let control = UnixListener::bind(SOCKET)?;
    control.set_nonblocking(true)?;
    unistd::setgroups(&[])?;
    unistd::setgid(Gid::from_raw(USER))?;
    unistd::setuid(Uid::from_raw(USER))?;
    prctl::set_no_new_privs()?;
    // A core dump would write the keys to disk.
    prctl::set_dumpable(false)?;
    Ok(control)
}

async fn serve(mut proxy: Proxy, control: tokio::net::UnixListener) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    let mut collections = tokio::time::interval(COLLECT_INTERVAL);
    collections.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut stopped = None;
    writeln!(io::stdout(), "{READY}")?;
    loop {
        tokio::select! {
            accepted = control.accept() => match accepted {
                // The daemon repeats a call that fails.
                Ok((stream, _)) => drop(proxy.respond(stream).await),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
            },
            _ = terminate.recv() => proxy.stop().await,
            _ = collections.tick(), if proxy.logs_requests() => proxy.collect_log(),
            _ = ticks.tick() => {
                proxy.tick();
                if matches!(fs::exists(SOCKET), Ok(false)) {
                    proxy.stop().await;
                }
            }
        }
        if proxy.is_stopped()
            && (!proxy.has_clients()
                || stopped.get_or_insert_with(Instant::now).elapsed() > STOP_TIMEOUT)
        {
            return Ok(());
        }
    }
}
