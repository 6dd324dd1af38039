//! Traefik's labels, from the manager's reading to the proxy, against the real Traefik and oauth2-proxy on loopback.

#![expect(clippy::unwrap_used, reason = "a test ends where its setup fails")]

mod differential;
mod fixture;
mod oauth2_proxy;
