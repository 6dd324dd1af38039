//! The proxy between clients and scripted tasks, on loopback.

#![expect(clippy::unwrap_used, reason = "a test ends where its setup fails")]

mod access_log;
mod failover;
mod fixture;
mod limits;
mod load_balancers;
mod options;
mod protocols;
mod queries;
mod routing;
mod sessions;
mod updates;
