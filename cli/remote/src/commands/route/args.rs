//! The arguments of `skep route`.

use clap::{Arg, Args, Subcommand};

use crate::args::objects::ListArgs;

/// Subcommands of `skep route`.
#[derive(Subcommand, Debug)]
pub(crate) enum RouteCommand {
    /// List routes with their backends and certificates.
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Show or change the cluster's settings for routes.
    ///
    /// An empty value restores the default. A repeatable flag replaces the whole list.
    Config(Box<ConfigArgs>),
    /// Print the access log of all proxies.
    ///
    /// Turn it on with: skep route config --access-log on
    Logs(LogsArgs),
    /// Serve the sites in Traefik's labels, and list what blocks the others. It takes the flags of route config.
    #[command(mut_args = hide_setting)]
    Migrate {
        /// Only list the sites; change nothing.
        #[arg(long)]
        plan: bool,
        #[command(flatten)]
        settings: Box<ConfigArgs>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Order a new certificate now; `skep route ls` shows the result.
    Renew {
        /// Hosts of routes.
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
    },
    /// Print the root certificate of the internal CA.
    Ca,
}

/// The help of `route config` has the settings.
fn hide_setting(flag: Arg) -> Arg {
    let is_own = ["plan", "format", "quiet", "filter", "no-trunc"]
        .contains(&flag.get_long().unwrap_or_default());
    let is_hidden = flag.is_hide_set() || !is_own;
    flag.hide(is_hidden)
}

#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    /// Show only the requests for this host, or for *.DOMAIN.
    #[arg(value_name = "HOST")]
    pub host: Option<String>,
    /// Keep printing new requests.
    #[arg(long, short)]
    pub follow: bool,
    /// Start with the last so many requests (default all that are kept).
    #[arg(long, short = 'n', value_name = "NUMBER")]
    pub tail: Option<u32>,
    /// Print a line of text, or a JSON object, for each request.
    #[arg(long, value_name = "FORMAT", value_parser = ["text", "json"], default_value = "text")]
    pub format: String,
}

#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    /// Port for HTTP (default 80).
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<String>,
    /// Port for HTTPS (default 443).
    #[arg(long, value_name = "PORT")]
    pub https_port: Option<String>,
    /// Run the proxy only on nodes that meet this constraint.
    #[arg(long)]
    pub constraint: Option<Vec<String>>,
    /// Believe the X-Forwarded-* headers from this address or range.
    #[arg(long, value_name = "RANGE", value_delimiter = ',')]
    pub trusted_proxy: Option<Vec<String>>,
    /// Expect the PROXY protocol from this address or range.
    #[arg(long, value_name = "RANGE", value_delimiter = ',')]
    pub proxy_protocol: Option<Vec<String>>,
    /// Respond with 200 to this path under any address or name without a route.
    #[arg(long, value_name = "PATH")]
    pub health_path: Option<String>,
    /// Secret with the chain and the key for names that have no other certificate.
    #[arg(long, value_name = "SECRET")]
    pub default_certificate: Option<String>,
    /// Keep the latest requests for `skep route logs` (default off).
    #[arg(long, value_name = "on|off")]
    pub access_log: Option<String>,
    /// Also send the access log to syslog, journald, gelf or fluentd.
    #[arg(long, value_name = "DRIVER")]
    pub access_log_driver: Option<String>,
    /// Option of that driver, as for --log-opt.
    #[arg(long, value_name = "KEY=VALUE")]
    pub access_log_opt: Option<Vec<String>>,
    /// Order certificates by ACME; "on" accepts the CA's terms of service.
    #[arg(long, value_name = "on|off")]
    pub acme: Option<String>,
    /// Directory of the CA (default Let's Encrypt).
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// Contact address for the CA.
    #[arg(long, value_name = "ADDRESS")]
    pub acme_email: Option<String>,
    /// Trust these certificates for the directory, instead of the system's.
    #[arg(long, value_name = "FILE")]
    pub acme_root: Option<String>,
    /// Key ID for external account binding, from the CA.
    #[arg(long, value_name = "ID")]
    pub acme_eab_kid: Option<String>,
    /// Secret with the HMAC key for external account binding.
    #[arg(long, value_name = "SECRET")]
    pub acme_eab_secret: Option<String>,
    /// Change DNS records through cloudflare, rfc2136, exec or httpreq.
    #[arg(long, value_name = "NAME")]
    pub dns_provider: Option<String>,
    /// File with the provider's variables, as NAME=VALUE. They stay on the managers.
    #[arg(long, value_name = "FILE")]
    pub dns_credentials: Option<String>,
    /// Use the provider for this domain and the names below it.
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',')]
    pub dns_domain: Option<Vec<String>>,
    /// Keep a certificate for *.DOMAIN, which the routes below it share.
    #[arg(long, value_name = "*.DOMAIN", value_delimiter = ',')]
    pub wildcard: Option<Vec<String>>,
    /// Keep the A and AAAA records of routed hosts on the nodes that serve (default off).
    #[arg(long, value_name = "on|off")]
    pub dns_records: Option<String>,
    /// TTL of the records that skep writes (default 60).
    #[arg(long, value_name = "SECONDS")]
    pub dns_ttl: Option<String>,
    /// Look up public names at this resolver, instead of the leader's own.
    #[arg(long, value_name = "ADDRESS")]
    pub dns_resolver: Option<String>,
    /// Change no record and move no floating address; a restore turns this on.
    #[arg(long, value_name = "on|off")]
    pub dns_paused: Option<String>,
    /// Keep this address on one node that serves.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub floating_address: Option<Vec<String>>,
    /// Program on every manager that moves a floating address: PATH ADDRESS NODE GENERATION.
    #[arg(long, value_name = "PATH")]
    pub floating_hook: Option<String>,
    /// Serve the routers in Traefik's labels that use this entrypoint, over HTTP.
    #[arg(long, value_name = "ENTRYPOINT", value_delimiter = ',')]
    pub traefik_http: Option<Vec<String>>,
    /// Serve the routers in Traefik's labels that use this entrypoint, over HTTPS.
    #[arg(long, value_name = "ENTRYPOINT", value_delimiter = ',')]
    pub traefik_https: Option<Vec<String>>,
    /// Entrypoint of the routers that name none.
    #[arg(long, value_name = "ENTRYPOINT", value_delimiter = ',')]
    pub traefik_default_entrypoint: Option<Vec<String>>,
    /// Also serve the routers of services without the label traefik.enable (default off).
    #[arg(long, value_name = "on|off")]
    pub traefik_exposed_by_default: Option<String>,
    /// Serve routers without their middleware errors, so that clients see the tasks' own errors (default off).
    #[arg(long, value_name = "on|off")]
    pub traefik_skip_error_pages: Option<String>,
    /// What Traefik does for all routers of an entrypoint, such as websecure.http.middlewares=staff; '' for nothing
    /// [default: from the arguments of Traefik's service].
    #[arg(long, value_name = "ENTRYPOINT.OPTION=VALUE")]
    pub traefik_entrypoint_option: Option<Vec<String>>,
    /// Accept this label that selects an instance of Traefik, such as constraint-label=traefik-public.
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub traefik_selector: Option<Vec<String>>,
    /// Define a middleware that is in no service's labels, such as lan.ipallowlist.sourcerange=10.0.0.0/8 for lan@file.
    #[arg(long, value_name = "NAME.TYPE.OPTION=VALUE")]
    pub traefik_middleware: Option<Vec<String>>,
}
