//! Turns the middleware `headers` into the options of a route. Pure.

use skep_proto::route::{field, pattern_from_go};

use super::{Chain, is_set};
use crate::plan::routes::traefik::{Options, flag, items};

/// The options whose value is that of a response header.
const VALUES: [(&str, &str); 9] = [
    (
        "accesscontrolexposeheaders",
        "access-control-expose-headers",
    ),
    ("contentsecuritypolicy", "content-security-policy"),
    (
        "contentsecuritypolicyreportonly",
        "content-security-policy-report-only",
    ),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("customframeoptionsvalue", "x-frame-options"),
    ("featurepolicy", "feature-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("publickey", "public-key-pins"),
    ("referrerpolicy", "referrer-policy"),
];
/// The options that turn a response header on.
const SWITCHES: [(&str, &str); 4] = [
    (
        "accesscontrolallowcredentials",
        "access-control-allow-credentials:true",
    ),
    ("browserxssfilter", "x-xss-protection:1; mode=block"),
    ("contenttypenosniff", "x-content-type-options:nosniff"),
    ("framedeny", "x-frame-options:DENY"),
];

pub(super) fn add(chain: &mut Chain, options: &Options<'_>) -> Result<(), String> {
    // Of two values for one header, the one that comes first here wins.
    let (mut custom, mut values, mut switches) = (Vec::new(), Vec::new(), Vec::new());
    for (option, value) in options {
        let find = |table: &[(&str, &'static str)]| {
            table.iter().find(|row| row.0 == option).map(|row| row.1)
        };
        if let Some(name) = option.strip_prefix("customrequestheaders.") {
            // The proxy tells an authentication service the true scheme itself.
            chain.has_changed_headers |= name != "x-forwarded-proto";
            chain
                .request
                .push(field("request-header", &format!("{name}:{value}")));
        } else if let Some(name) = option.strip_prefix("customresponseheaders.") {
            custom.push(format!("{name}:{value}"));
        } else if let Some(name) = find(&VALUES) {
            values.extend((!value.is_empty()).then(|| format!("{name}:{value}")));
        } else if let Some(header) = find(&SWITCHES) {
            switches.extend(is_set(options, option)?.then(|| header.to_owned()));
        } else {
            add_other(chain, option, value)?;
        }
    }

    let headers = [custom, values, switches].concat();
    chain.response.extend(
        headers
            .iter()
            .map(|header| field("response-header", header)),
    );
    add_hsts(chain, options)
}

fn add_other(chain: &mut Chain, option: &str, value: &str) -> Result<(), String> {
    match option {
        _ if value.is_empty() => {}
        "accesscontrolalloworiginlist" => chain
            .request
            .extend(items(value).map(|origin| field("cors-origin", origin))),
        "accesscontrolalloworiginlistregex" => chain.request.extend(
            items(value).map(|pattern| field("cors-origin-regex", &pattern_from_go(pattern))),
        ),
        "accesscontrolallowmethods" => chain.request.push(field("cors-methods", value)),
        "accesscontrolallowheaders" => chain.request.push(field("cors-headers", value)),
        "accesscontrolmaxage" => chain.request.push(field("cors-max-age", value)),
        "sslredirect" | "ssltemporaryredirect" if flag(value).is_some() => {
            chain.redirects_to_https |= flag(value) == Some(true);
        }
        "isdevelopment" | "sslforcehost" if flag(value) == Some(false) => {}
        "stsseconds" | "stsincludesubdomains" | "stspreload" | "forcestsheader" => {}
        // The proxy adds `Vary` by itself, and believes only the headers of `--trusted-proxy`.
        "addvaryheader" | "hostsproxyheaders" => {}
        _ if option.starts_with("sslproxyheaders.") => {}
        // The redirect to HTTPS keeps the host.
        "sslhost" => {}
        // Every reader sees the error, and the value may be that of a header.
        _ => return Err(format!("the option {option:?} is not supported")),
    }
    Ok(())
}

fn add_hsts(chain: &mut Chain, options: &Options<'_>) -> Result<(), String> {
    let seconds = options.get("stsseconds").copied().unwrap_or_default();
    let is_first = !chain.request.iter().any(|field| field.starts_with("hsts="));
    if matches!(seconds, "" | "0") || !is_first {
        return Ok(());
    }
    chain.request.push(field("hsts", seconds));
    for (option, key) in [
        ("stsincludesubdomains", "hsts-subdomains"),
        ("stspreload", "hsts-preload"),
    ] {
        chain
            .request
            .extend(is_set(options, option)?.then(|| key.to_owned()));
    }
    Ok(())
}
