//! Writes lines to the standard output and the standard error.

use std::io::{self, Write};

use super::{escape, redact};

/// Writes `text` and a line's end to the standard output, with control characters escaped. A reader that has gone
/// away is no error.
///
/// # Errors
/// What the system says when it cannot write.
pub fn line(text: &str) -> io::Result<()> {
    raw_line(&escape::lines(text))
}

pub(super) fn raw_line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out
        .write_all(text.as_bytes())
        .and_then(|()| out.write_all(b"\n"))
    {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// Clears the terminal and moves the cursor to the top.
///
/// # Errors
/// Fails if the write fails.
pub(crate) fn clear() -> io::Result<()> {
    io::stdout().lock().write_all(b"\x1b[2J\x1b[H")
}

/// Writes `text` and a newline to the standard error.
pub fn notice(text: &str) {
    // If this write fails, there is nowhere left to report it.
    drop(writeln!(io::stderr().lock(), "{}", escape::lines(text)));
}

/// Writes a prompt to the standard error, without a newline.
///
/// # Errors
/// Fails if the write fails.
pub(crate) fn ask(prompt: &str) -> io::Result<()> {
    let mut err = io::stderr().lock();
    err.write_all(escape::lines(prompt).as_bytes())?;
    err.flush()
}

/// Prints an error with its causes, without the credentials that it may repeat.
pub fn error(error: &anyhow::Error) {
    notice(&format!("Error: {}", redact::redact(&format!("{error:#}"))));
}
