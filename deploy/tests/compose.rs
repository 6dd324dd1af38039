//! Tests of compose files: how each key is converted, which errors are reported, and what `config` prints.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test ends where an expectation is broken"
)]

#[path = "compose/docker.rs"]
mod docker;
#[path = "compose/examples.rs"]
mod examples;
#[path = "compose/fixture.rs"]
mod fixture;
#[path = "compose/imports.rs"]
mod imports;
#[path = "compose/interpolation.rs"]
mod interpolation;
#[path = "compose/limits.rs"]
mod limits;
#[path = "compose/merging.rs"]
mod merging;
#[path = "compose/plans.rs"]
mod plans;
#[path = "compose/refused.rs"]
mod refused;
#[path = "compose/services.rs"]
mod services;
#[path = "compose/shared.rs"]
mod shared;
