//! Tests of netd through its public interface. They are one binary because each binary would compile netd's futures again.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test stops where it fails"
)]

mod busy;
mod clients;
mod cut;
mod fake;
mod hosts;
mod ingress;
mod ipv6;
mod overlay;
mod peers;
mod refused;
mod repair;
mod samples;
mod spoofing;
mod standby;
mod world;
