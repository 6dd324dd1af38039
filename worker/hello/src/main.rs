//! `hello`: the program of the built-in image.
//!
//! Without arguments it is an HTTP server that reports its own and the client's address. Its subcommands serve tests
//! and tutorials: they send a request, resolve, sleep, exit, allocate and print. It needs no other file in its image.

mod addresses;
mod dns;
mod request;
mod server;
mod signals;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

const USAGE: &str = "usage: hello [serve] [PORT] | get URL | resolve NAME | sleep SECONDS | \
                     exit CODE | alloc BYTES | print LINES";

/// The default port, unless an argument or the `PORT` environment variable sets one.
const PORT: u16 = 80;

fn main() -> ExitCode {
    signals::exit_on_signal();
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match run(&words) {
        Ok(code) => ExitCode::from(code),
        Err(reason) => {
            // If standard error is closed, the error cannot be reported.
            let _ = writeln!(io::stderr(), "hello: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(words: &[&str]) -> Result<u8, String> {
    match words {
        [] | ["serve"] => server::serve(port_from_environment()?)?,
        ["serve", port] => server::serve(number(port)?)?,
        ["get", url] => show(&request::get(url)?)?,
        ["resolve", name] => {
            let found = dns::resolve(name)?;
            let lines: String = found.iter().map(|address| format!("{address}\n")).collect();
            show(lines.as_bytes())?;
        }
        ["sleep", seconds] => wait(Duration::from_secs(number(seconds)?)),
        ["exit", code] => return number(code),
        ["alloc", bytes] => allocate(number(bytes)?)?,
        ["print", lines] => print(number(lines)?)?,
        [port] if port.bytes().all(|byte| byte.is_ascii_digit()) => server::serve(number(port)?)?,
        _ => return Err(USAGE.to_owned()),
    }
    Ok(0)
}

fn number<N: std::str::FromStr>(text: &str) -> Result<N, String> {
    text.parse()
        .map_err(|_| format!("\"{text}\" is not a number in the valid range; {USAGE}"))
}

fn port_from_environment() -> Result<u16, String> {
    std::env::var("PORT").map_or(Ok(PORT), |port| number(&port))
}

fn show(bytes: &[u8]) -> Result<(), String> {
    let mut output = io::stdout().lock();
    output
        .write_all(bytes)
        .and_then(|()| output.flush())
        .map_err(|error| format!("cannot print: {error}"))
}

fn wait(time: Duration) {
    let (sender, receiver) = mpsc::channel::<()>();
    // Nothing is ever sent, so this returns on timeout.
    let _ = receiver.recv_timeout(time);
    drop(sender);
}

/// Allocates memory and writes to every page, so that it becomes resident.
fn allocate(bytes: usize) -> Result<(), String> {
    let mut memory: Vec<u8> = Vec::new();
    memory
        .try_reserve_exact(bytes)
        .map_err(|error| format!("cannot allocate {bytes} bytes: {error}"))?;
    memory.resize(bytes, 1);
    let written = std::hint::black_box(&memory)
        .iter()
        .filter(|byte| **byte == 1)
        .count();
    show(format!("allocated: {written}\n").as_bytes())
}

fn print(lines: u64) -> Result<(), String> {
    let mut output = io::BufWriter::new(io::stdout().lock());
    (1..=lines)
        .try_for_each(|line| writeln!(output, "line {line}"))
        .and_then(|()| output.flush())
        .map_err(|error| format!("cannot print: {error}"))
}
