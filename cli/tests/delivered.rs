//! Tests of the files shipped with the binary: the package's settings and scripts, the notifications its systemd unit
//! waits for, and the CI jobs.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test ends where an expectation is broken"
)]

#[path = "delivered/ci_jobs.rs"]
mod ci_jobs;
#[path = "delivered/notify.rs"]
mod notify;
#[path = "delivered/package.rs"]
mod package;
#[path = "delivered/version.rs"]
mod version;
