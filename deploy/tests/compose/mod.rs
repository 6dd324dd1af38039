//! Tests of compose files: how each key is converted, which errors are reported, and what `config` prints.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test ends where an expectation is broken"
)]

mod docker;
mod examples;
mod fixture;
mod imports;
mod interpolation;
mod limits;
mod merging;
mod plans;
mod projects;
mod refused;
mod services;
mod shared;
