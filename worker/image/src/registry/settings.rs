//! Registry connection settings. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;

use crate::reference::{host_of, normal};

/// Registry connection settings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RegistrySettings {
    /// `HOST[:PORT]` entries or CIDR ranges that may use plain http or unverified https. Loopback addresses
    /// (127.0.0.0/8, ::1, localhost) always may.
    pub insecure: Vec<String>,
    /// Mirror base URLs by registry. They are tried first.
    pub mirrors: BTreeMap<String, Vec<String>>,
    /// Directories with `HOST[:PORT]/{*.crt,*.cert,*.key}`; all that exist are used.
    pub certificates: Vec<PathBuf>,
}

/// How a server's certificate is verified.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Trust {
    /// It must be signed by a trusted CA.
    Verified,
    /// The administrator disabled verification.
    Anything,
}

/// One server that provides a registry's content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Endpoint {
    /// `https://host:port`, without a trailing slash.
    pub(super) base: String,
    /// Host and port, used to look up certificates.
    pub(super) host: String,
    pub(super) trust: Trust,
    /// Requests to a mirror carry no credentials.
    pub(super) mirror: bool,
}

impl Endpoint {
    /// Returns whether it uses plain http.
    pub(super) fn is_plain(&self) -> bool {
        self.base.starts_with("http://")
    }
}

/// An invalid registry setting.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} \"{text}\": {reason}")]
pub struct SettingsError {
    what: &'static str,
    text: String,
    reason: &'static str,
}

impl RegistrySettings {
    /// Validates the settings without network access.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn check(&self) -> Result<(), SettingsError> {
        for text in &self.insecure {
            if text.contains("://") || (text.contains('/') && text.parse::<IpNet>().is_err()) {
                return Err(SettingsError {
                    what: "insecure-registries",
                    text: text.clone(),
                    reason: "expected HOST[:PORT] or a range such as 10.0.0.0/8",
                });
            }
        }
        for text in self.mirrors.values().flatten() {
            let rest = text
                .strip_prefix("https://")
                .or_else(|| text.strip_prefix("http://"));
            if rest.is_none_or(|rest| rest.trim_end_matches('/').is_empty() || rest.contains('@')) {
                return Err(SettingsError {
                    what: "registry-mirrors",
                    text: text.clone(),
                    reason: "expected http://HOST[:PORT] or https://HOST[:PORT]",
                });
            }
        }
        Ok(())
    }

    /// Returns a registry's endpoints in the order in which they are tried.
    pub(super) fn endpoints(&self, registry: &str) -> Vec<Endpoint> {
        let mut found: Vec<Endpoint> = Vec::new();
        for url in self.mirrors.get(registry).into_iter().flatten() {
            found.push(self.mirror(url));
        }
        let host = host_of(registry);
        let own = |scheme: &str, trust| Endpoint {
            base: format!("{scheme}://{host}"),
            host: host.to_owned(),
            trust,
            mirror: false,
        };
        if self.is_insecure(host) {
            found.push(own("https", Trust::Anything));
            found.push(own("http", Trust::Anything));
        } else {
            found.push(own("https", Trust::Verified));
        }
        found
    }

    fn mirror(&self, url: &str) -> Endpoint {
        let base = url.trim_end_matches('/').to_owned();
        let rest = base.split_once("://").map_or(&*base, |(_, rest)| rest);
        let host = rest.split('/').next().unwrap_or(rest).to_owned();
        let trust = match self.is_insecure(&host) {
            true => Trust::Anything,
            false => Trust::Verified,
        };
        Endpoint {
            base,
            host,
            trust,
            mirror: true,
        }
    }

    /// Returns whether a host may use plain http.
    fn is_insecure(&self, host: &str) -> bool {
        let bare = without_port(host);
        let address = bare.parse::<IpAddr>().ok();
        if bare == "localhost" || address.is_some_and(|address| address.is_loopback()) {
            return true;
        }
        self.insecure.iter().any(|named| {
            let within = |range: IpNet| address.is_some_and(|address| range.contains(&address));
            normal(named) == normal(host) || named.parse::<IpNet>().is_ok_and(within)
        })
    }
}

fn without_port(host: &str) -> &str {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.split(']').next().unwrap_or(rest);
    }
    match host.rsplit_once(':') {
        Some((bare, port)) if port.chars().all(|digit| digit.is_ascii_digit()) => bare,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bases(settings: &RegistrySettings, registry: &str) -> Vec<String> {
        let endpoints = settings.endpoints(registry);
        endpoints.into_iter().map(|one| one.base).collect()
    }

    #[test]
    fn plain_http_is_only_for_insecure_and_local_registries() {
        let settings = RegistrySettings {
            insecure: vec!["reg.lan:5000".into(), "10.1.0.0/16".into()],
            ..RegistrySettings::default()
        };
        for (registry, expected) in [
            ("docker.io", vec!["https://registry-1.docker.io"]),
            ("reg.lan", vec!["https://reg.lan"]),
            (
                "reg.lan:5000",
                vec!["https://reg.lan:5000", "http://reg.lan:5000"],
            ),
            (
                "10.1.2.3:5000",
                vec!["https://10.1.2.3:5000", "http://10.1.2.3:5000"],
            ),
            ("10.2.2.3:5000", vec!["https://10.2.2.3:5000"]),
            (
                "127.0.0.9:80",
                vec!["https://127.0.0.9:80", "http://127.0.0.9:80"],
            ),
            ("[::1]:80", vec!["https://[::1]:80", "http://[::1]:80"]),
            ("localhost", vec!["https://localhost", "http://localhost"]),
        ] {
            assert_eq!(bases(&settings, registry), expected, "{registry}");
        }
    }

    #[test]
    fn mirrors_come_first_and_get_no_credentials() {
        let mirrors = [(
            "docker.io".to_owned(),
            vec!["http://mirror:5000/".to_owned()],
        )];
        let settings = RegistrySettings {
            mirrors: mirrors.into(),
            ..RegistrySettings::default()
        };
        let endpoints = settings.endpoints("docker.io");
        assert_eq!(endpoints[0].base, "http://mirror:5000");
        assert_eq!(endpoints[0].host, "mirror:5000");
        assert!(endpoints[0].mirror && !endpoints[1].mirror);
        assert_eq!(bases(&settings, "quay.io"), ["https://quay.io"]);
    }

    #[test]
    fn invalid_settings_are_reported() {
        let insecure = RegistrySettings {
            insecure: vec!["http://reg".into()],
            ..RegistrySettings::default()
        };
        assert!(
            insecure
                .check()
                .unwrap_err()
                .to_string()
                .contains("http://reg")
        );
        let mirrors = RegistrySettings {
            mirrors: [("docker.io".to_owned(), vec!["mirror".to_owned()])].into(),
            ..RegistrySettings::default()
        };
        assert!(
            mirrors
                .check()
                .unwrap_err()
                .to_string()
                .contains("\"mirror\"")
        );
    }
}
