//! The cluster's settings for routes, named as the flags of `skep route config`. Pure.

use std::collections::BTreeMap;

use ipnet::IpNet;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use skep_proto::constraint::Constraint;
use skep_proto::log::LogConfig;
use skep_proto::option::SEPARATOR;
use skep_proto::route;
use skep_proto::spec::LogDriver;

use super::dns::DnsSettings;

const DEFAULTS: [(&str, &str); 10] = [
    ("http-port", "80"),
    ("https-port", "443"),
    ("constraint", ""),
    ("trusted-proxy", ""),
    ("acme", "off"),
    (
        "acme-directory",
        "https://acme-v02.api.letsencrypt.org/directory",
    ),
    ("acme-email", ""),
    ("acme-root", ""),
    ("traefik-http", ""),
    ("traefik-https", ""),
];

/// The settings that are stored only while they are set. The records of feature level 7 lack them.
const LATER: [&str; 14] = [
    "access-log",
    "access-log-driver",
    "access-log-opt",
    "acme-eab-kid",
    "acme-eab-secret",
    "default-certificate",
    "health-path",
    "proxy-protocol",
    "traefik-default-entrypoint",
    "traefik-entrypoint-option",
    "traefik-exposed-by-default",
    "traefik-middleware",
    "traefik-selector",
    "traefik-skip-error-pages",
];

/// The settings that are `on` or `off`, and are stored only while they are on.
const SWITCHES: [&str; 5] = [
    "access-log",
    "dns-paused",
    "dns-records",
    "traefik-exposed-by-default",
    "traefik-skip-error-pages",
];

/// The types of middleware whose options hold no password, hash or header value.
const PUBLIC_MIDDLEWARES: [&str; 9] = [
    "chain",
    "compress",
    "errors",
    "ipallowlist",
    "ipwhitelist",
    "ratelimit",
    "redirectregex",
    "redirectscheme",
    "stripprefix",
];

/// The settings for routes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The source of the other fields, and the stored form.
    pub(crate) texts: BTreeMap<String, String>,
    /// For HTTP and for HTTPS.
    pub(crate) ports: [u16; 2],
    pub(crate) constraints: Vec<Constraint>,
    pub(crate) trusted: Vec<IpNet>,
    pub(crate) acme: bool,
    pub(crate) directory: String,
    pub(crate) email: String,
    /// If there are any, they replace the system's roots for the directory.
    pub(crate) roots: Vec<CertificateDer<'static>>,
    /// Traefik's entrypoints for HTTP and for HTTPS.
    pub(crate) entrypoints: [Vec<String>; 2],
    /// Those of a router that names none.
    pub(crate) default_entrypoints: Vec<String>,
    /// What Traefik does for all routers of an entrypoint, by `ENTRYPOINT.OPTION` in lower case.
    pub(crate) entrypoint_options: BTreeMap<String, String>,
    /// The labels that only select an instance of Traefik, as `KEY` or `KEY=VALUE`.
    pub(crate) selectors: Vec<String>,
    /// The middlewares that no service defines, as labels without their common prefix.
    pub(crate) middlewares: BTreeMap<String, String>,
    /// The load balancers that send the PROXY protocol.
    pub(crate) proxy_protocol: Vec<IpNet>,
    pub(crate) log_options: BTreeMap<String, String>,
    pub(crate) dns: DnsSettings,
}

impl Default for Settings {
    fn default() -> Self {
        let mut settings = Self {
            texts: BTreeMap::new(),
            ports: [0; 2],
            constraints: Vec::new(),
            trusted: Vec::new(),
            acme: false,
            directory: String::new(),
            email: String::new(),
            roots: Vec::new(),
            entrypoints: Default::default(),
            default_entrypoints: Vec::new(),
            entrypoint_options: BTreeMap::new(),
            selectors: Vec::new(),
            middlewares: BTreeMap::new(),
            proxy_protocol: Vec::new(),
            log_options: BTreeMap::new(),
            dns: DnsSettings::default(),
        };
        for (name, text) in DEFAULTS {
            // A test shows that they are valid.
            let _ = settings.set(name, text);
        }
        settings
    }
}

impl Settings {
    /// Returns these settings with changes. An empty value restores the default.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn with(mut self, changes: &BTreeMap<String, String>) -> Result<Self, String> {
        for (name, text) in changes {
            let default = DEFAULTS.iter().find(|it| it.0 == name && text.is_empty());
            self.set(name, default.map_or(text, |it| it.1))
                .map_err(|why| format!("--{name}: {why}"))?;
        }
        if self.ports[0] == self.ports[1] {
            return Err("HTTP and HTTPS need different ports".to_owned());
        }
        let [http, https] = &self.entrypoints;
        if let Some(name) = http.iter().find(|it| https.contains(it)) {
            return Err(format!(
                "the entrypoint {name} cannot be for both HTTP and HTTPS"
            ));
        }
        self.check_later()?;
        self.dns.check()?;
        Ok(self)
    }

    fn check_later(&self) -> Result<(), String> {
        let is_listed = |name: &&String| self.entrypoints.iter().any(|names| names.contains(*name));
        if let Some(name) = self
            .default_entrypoints
            .iter()
            .find(|name| !is_listed(name))
        {
            return Err(format!(
                "the default entrypoint {name} must be one of --traefik-http or --traefik-https"
            ));
        }
        if self.text("acme-eab-kid").is_some() != self.text("acme-eab-secret").is_some() {
            return Err("--acme-eab-kid and --acme-eab-secret need each other".to_owned());
        }

        let Some(driver) = self.log_driver() else {
            if self.log_options.is_empty() {
                return Ok(());
            }
            return Err("--access-log-opt needs --access-log-driver".to_owned());
        };
        let config =
            LogConfig::of(Some(&driver)).map_err(|why| format!("--access-log-driver: {why}"))?;
        if config.collector.is_none() {
            return Err(
                "--access-log-driver: expected syslog, journald, gelf or fluentd".to_owned(),
            );
        }
        Ok(())
    }

    fn set_later(&mut self, name: &str, text: &str) -> Result<(), String> {
        let items = text
            .split(SEPARATOR)
            .map(str::trim)
            .filter(|item| !item.is_empty());
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
        let is_path = text.starts_with('/') && text.bytes().all(is_plain);
        match name {
            _ if SWITCHES.contains(&name) && !matches!(text, "" | "on" | "off") => {
                return Err(format!("expected on or off, not {text:?}"));
            }
            _ if DnsSettings::NAMES.contains(&name) => {
                self.dns
                    .set(name, text, &Vec::from_iter(items))
                    .map_err(|error| error.to_string())?;
            }
            "health-path" if !text.is_empty() && !is_path => {
                return Err(format!("expected a path such as /healthz, not {text:?}"));
            }
            "access-log-opt" => self.log_options = pairs(text)?,
            "proxy-protocol" => {
                self.proxy_protocol = items.map(route::range).collect::<Result<_, _>>()?
            }
            "traefik-default-entrypoint" => {
                self.default_entrypoints = items.map(str::to_owned).collect()
            }
            "traefik-entrypoint-option" => {
                let options = pairs(text)?.into_iter();
                let options = options.map(|(key, value)| (key.to_ascii_lowercase(), value));
                self.entrypoint_options = options.collect();
            }
            "traefik-selector" => self.selectors = items.map(str::to_owned).collect(),
            "traefik-middleware" => self.middlewares = middlewares(text)?,
            _ => {}
        }
        if text.is_empty() || SWITCHES.contains(&name) && text == "off" {
            self.texts.remove(name);
        } else {
            self.texts.insert(name.to_owned(), text.to_owned());
        }
        Ok(())
    }

    fn set(&mut self, name: &str, text: &str) -> Result<(), String> {
        if LATER.contains(&name) || DnsSettings::NAMES.contains(&name) {
            return self.set_later(name, text);
        }
        let expected = |what| format!("expected {what}, not {text:?}");
        let port = || {
            text.parse()
                .ok()
                .filter(|it| *it > 0)
                .ok_or_else(|| expected("a port"))
        };
        let items = text
            .split(SEPARATOR)
            .map(str::trim)
            .filter(|it| !it.is_empty());
        match name {
            "http-port" => self.ports[0] = port()?,
            "https-port" => self.ports[1] = port()?,
            "constraint" => {
                let constraints: Result<_, _> = items.map(str::parse::<Constraint>).collect();
                self.constraints = constraints.map_err(|it| it.to_string())?;
            }
            "trusted-proxy" => self.trusted = items.map(route::range).collect::<Result<_, _>>()?,
            "acme" if matches!(text, "on" | "off") => self.acme = text == "on",
            "acme" => return Err(expected("on or off")),
            "acme-directory"
                if text.starts_with("https://") && text.parse::<http::Uri>().is_ok() =>
            {
                self.directory = text.to_owned()
            }
            "acme-directory" => return Err(expected("an https:// URL")),
            "acme-email" if text.is_empty() || text.contains('@') => self.email = text.to_owned(),
            "acme-email" => return Err(expected("an email address")),
            "acme-root" => {
                let roots: Result<_, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
                self.roots = roots.unwrap_or_default();
                // Every reader can see the settings.
                if self.roots.is_empty() != text.is_empty() || text.contains("PRIVATE KEY") {
                    return Err("expected only certificates, in PEM".to_owned());
                }
            }
            "traefik-http" => self.entrypoints[0] = items.map(str::to_owned).collect(),
            "traefik-https" => self.entrypoints[1] = items.map(str::to_owned).collect(),
            _ => return Err("the managers do not know this setting".to_owned()),
        }
        self.texts.insert(name.to_owned(), text.to_owned());
        Ok(())
    }

    pub(crate) fn reads_traefik(&self) -> bool {
        self.entrypoints.iter().any(|it| !it.is_empty())
    }

    /// Whether Traefik's labels are read of a service without `traefik.enable`.
    pub(crate) fn exposes_by_default(&self) -> bool {
        self.text("traefik-exposed-by-default").is_some()
    }

    /// Whether a router is served without its middleware `errors`.
    pub(crate) fn skips_error_pages(&self) -> bool {
        self.text("traefik-skip-error-pages").is_some()
    }

    /// All settings, with those that are not stored.
    pub(crate) fn shown(&self, with_secrets: bool) -> BTreeMap<String, String> {
        let unset = LATER.into_iter().chain(DnsSettings::NAMES);
        let mut all = BTreeMap::from_iter(unset.map(|name| (name.to_owned(), String::new())));
        all.extend(SWITCHES.map(|name| (name.to_owned(), "off".to_owned())));
        all.extend(self.texts.clone());
        if !with_secrets {
            let lines = self.middlewares.iter().map(|(label, value)| {
                let kind = label
                    .split('.')
                    .nth(1)
                    .unwrap_or_default()
                    .to_ascii_lowercase();
                let is_public = PUBLIC_MIDDLEWARES.contains(&kind.as_str());
                format!("{label}={}", if is_public { value } else { "(hidden)" })
            });
            all.insert(
                "traefik-middleware".to_owned(),
                Vec::from_iter(lines).join("\n"),
            );
        }
        all
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.texts.get(name).map(String::as_str)
    }

    pub(crate) fn logs_requests(&self) -> bool {
        self.text("access-log").is_some()
    }

    pub(crate) fn log_driver(&self) -> Option<LogDriver> {
        Some(LogDriver {
            name: self.text("access-log-driver")?.to_owned(),
            options: self.log_options.clone(),
        })
    }

    pub(crate) fn health_path(&self) -> Option<&str> {
        self.text("health-path")
    }

    /// The secret with the chain and the key.
    pub(crate) fn default_certificate(&self) -> Option<&str> {
        self.text("default-certificate")
    }

    /// The id of the CA's key for external account binding, and the secret with that key.
    pub(crate) fn external_account(&self) -> Option<(&str, &str)> {
        self.text("acme-eab-kid").zip(self.text("acme-eab-secret"))
    }

    /// The names of the secrets that they use.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &str> {
        self.default_certificate()
            .into_iter()
            .chain(self.text("acme-eab-secret"))
    }
}

/// Parses one `KEY=VALUE` on each line. A value may hold the separator of other lists.
fn pairs(text: &str) -> Result<BTreeMap<String, String>, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let pair = |line: &str| match line.split_once('=') {
        Some((key, value)) => Ok((key.trim().to_owned(), value.to_owned())),
        None => Err(format!("expected KEY=VALUE, not {line:?}")),
    };
    lines.map(pair).collect()
}

fn middlewares(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut labels = BTreeMap::new();
    for (label, value) in pairs(text)? {
        let label = label.trim_prefix("traefik.http.middlewares.");
        if !label.contains('.') || label.contains('@') {
            return Err(format!(
                "expected NAME.TYPE.OPTION=VALUE with a name without @file, not {label:?}"
            ));
        }
        labels.insert(label.to_owned(), value);
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_checked_and_can_be_reset() {
        let set =
            |old: Settings, name: &str, text: &str| old.with(&[(name.into(), text.into())].into());
        let default = Settings::default();
        assert_eq!(default.texts.len(), DEFAULTS.len());
        assert!(!default.acme && !default.reads_traefik());
        let changed = set(default.clone(), "http-port", "8080").unwrap();
        assert_eq!(changed.ports, [8080, 443]);
        assert_eq!(set(changed, "http-port", "").unwrap(), default);
        let logged = set(default.clone(), "access-log", "on").unwrap();
        assert_eq!(set(logged, "access-log", "off").unwrap(), default);
        for (name, text) in [
            ("http-port", "443"),
            ("https-port", "0"),
            ("constraint", "edge"),
            ("trusted-proxy", "10.0.0.0/8;lb"),
            ("acme", "yes"),
            ("acme-directory", "http://ca.test"),
            ("acme-root", "text"),
            ("other", ""),
            ("access-log", "yes"),
            ("access-log-driver", "json-file"),
            ("access-log-opt", "tag=a"),
            ("acme-eab-kid", "a"),
            ("dns-domain", "example.com"),
            ("dns-provider", "route53"),
            ("dns-provider", "cloudflare"),
            ("dns-records", "on"),
            ("dns-resolver", "ns.example.com"),
            ("dns-ttl", "0"),
            ("dns-ttl", "3600"),
            ("floating-address", "192.0.2.1"),
            ("floating-hook", "hook.sh"),
            ("wildcard", "*.example.com"),
            ("health-path", "healthz"),
            ("proxy-protocol", "lb"),
            ("traefik-default-entrypoint", "web"),
            ("traefik-exposed-by-default", "yes"),
            ("traefik-middleware", "zip=true"),
        ] {
            assert!(set(default.clone(), name, text).is_err(), "{name}");
        }
    }
}
