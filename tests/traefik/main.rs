//! Traefik's labels, from the manager's reading to the proxy, against the real Traefik and oauth2-proxy on loopback.

mod differential;
mod fixture;
mod oauth2_proxy;
