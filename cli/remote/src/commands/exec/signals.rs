//! What a client does with the signals that it gets while it is attached to a process.

use std::io;
use std::task::Poll;

use libc::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use tokio::signal::unix::{Signal, signal};

use crate::output;

/// A container's PID 1 ignores signals that it has no handler for, so after this many the client exits, as Docker's does.
const MAX_INTERRUPTS: u8 = 3;

/// Where signals are passed on to. One that is not passed on ends the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proxy {
    Off,
    Exec,
    Container,
}

pub(crate) enum Reaction {
    Resize,
    Forward(i32),
    Exit(i32),
}

pub(crate) struct Signals {
    handlers: Vec<(i32, Signal)>,
    proxy: Proxy,
    tty: bool,
    interrupts: u8,
}

impl Signals {
    /// Installs the handlers.
    pub(crate) fn new(proxy: Proxy, tty: bool) -> io::Result<Self> {
        let numbers = [SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2].into_iter();
        let handlers = numbers
            .chain(tty.then_some(SIGWINCH))
            .map(|number| Ok((number, signal(number.into())?)));
        Ok(Self {
            handlers: handlers.collect::<io::Result<_>>()?,
            proxy,
            tty,
            interrupts: 0,
        })
    }

    /// Waits for a signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Reaction {
        let caught = std::future::poll_fn(|context| {
            let mut handlers = self.handlers.iter_mut();
            let ready = handlers
                .find_map(|(number, it)| it.poll_recv(context).is_ready().then_some(*number));
            ready.map_or(Poll::Pending, Poll::Ready)
        });
        let number = caught.await;
        match (number, self.proxy) {
            (SIGWINCH, _) => Reaction::Resize,
            // After a hangup, the user of a terminal or of an exec is gone.
            (_, Proxy::Off) | (SIGHUP, Proxy::Exec) => Reaction::Exit(number),
            (SIGHUP, _) if self.tty => Reaction::Exit(number),
            (SIGINT | SIGTERM, Proxy::Container) => {
                self.interrupts += 1;
                if self.interrupts < MAX_INTERRUPTS {
                    return Reaction::Forward(number);
                }
                output::notice("detached: the container keeps running; stop it with: skep stop");
                Reaction::Exit(number)
            }
            _ => Reaction::Forward(on_linux(number)),
        }
    }
}

/// Returns the number that the node has for a signal of this machine. Of those that are caught, two differ on macOS.
fn on_linux(number: i32) -> i32 {
    match number {
        SIGUSR1 => 10,
        SIGUSR2 => 12,
        same => same,
    }
}
