//! Turns the middlewares of a router into the options of a route. Pure.
//!
//! The proxy applies options in a fixed order. A chain is refused if its own order would admit fewer requests than that.

mod error_page;
mod headers;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::route::{Route, field, pattern_from_go};
use skep_proto::spec::ServiceSpec;

use super::{MIDDLEWARES, Options, SERVICES, flag, items, objects, unsupported, without_provider};
use crate::state::routes::Settings;
use error_page::{Page, Unsupported};

/// Bounds the recursion of chains.
const MAX_MIDDLEWARES: usize = 32;
const SKIP_ADVICE: &str = "to let clients see the responses of the tasks, run: skep route config --traefik-skip-error-pages on";

/// The middlewares of a cluster, by name.
pub(super) struct Definitions<'a> {
    /// Each with the name of its service.
    in_labels: BTreeMap<&'a str, Vec<(&'a str, Options<'a>)>>,
    in_settings: BTreeMap<&'a str, Options<'a>>,
    skips_error_pages: bool,
    /// Traefik's services, each with the name of the service that defines it.
    services: BTreeMap<&'a str, Vec<(&'a str, Options<'a>)>>,
    /// The names that were looked up, also in vain.
    lookups: RefCell<BTreeSet<String>>,
}

impl<'a> Definitions<'a> {
    pub fn new(specs: impl Iterator<Item = &'a ServiceSpec>, settings: &'a Settings) -> Self {
        let mut services: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut in_labels: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for spec in specs {
            for (name, options) in objects(&spec.labels, SERVICES) {
                services
                    .entry(name)
                    .or_default()
                    .push((spec.name.as_str(), options));
            }
            for (name, options) in objects(&spec.labels, MIDDLEWARES) {
                in_labels
                    .entry(name)
                    .or_default()
                    .push((spec.name.as_str(), options));
            }
        }
        Self {
            in_labels,
            in_settings: objects(&settings.middlewares, ""),
            skips_error_pages: settings.skips_error_pages(),
            services,
            lookups: RefCell::default(),
        }
    }

    pub(crate) fn take_lookups(&self) -> BTreeSet<String> {
        self.lookups.take()
    }

    /// Returns the service that defines one of Traefik's services, and its port.
    pub(crate) fn find_service(&self, name: &str) -> Option<(&'a str, u16)> {
        let name = without_provider(name);
        self.lookups
            .borrow_mut()
            .insert(format!("{SERVICES}{name}"));
        let [(service, options)] = self.services.get(name)?.as_slice() else {
            return None;
        };
        let port = options.get("loadbalancer.server.port")?.parse().ok()?;
        let scheme = options.get("loadbalancer.server.scheme");
        scheme
            .is_none_or(|scheme| *scheme == "http")
            .then_some((*service, port))
    }

    /// Returns the options of a middleware, and the service without which it would not exist.
    fn find(&self, name: &str) -> Result<(&Options<'a>, Option<&'a str>), String> {
        let plain = without_provider(name);
        self.lookups.borrow_mut().insert(plain.to_owned());
        let own = plain.trim_suffix("@file");
        let in_settings = self.in_settings.get(own);
        let Some(((service, options), others)) =
            self.in_labels.get(plain).and_then(|all| all.split_first())
        else {
            return in_settings.map(|options| (options, None)).ok_or_else(|| {
                format!("no service defines it; define it with: skep route config --traefik-middleware {own}.TYPE.OPTION=VALUE")
            });
        };

        let is_same = |other: &Options<'_>| {
            other == options || redirects_to_https(other) && redirects_to_https(options)
        };
        if let Some((other, _)) = others.iter().find(|(_, other)| !is_same(other)) {
            return Err(format!(
                "the services {service} and {other} define it differently"
            ));
        }
        Ok((
            options,
            (others.is_empty() && in_settings.is_none()).then_some(*service),
        ))
    }
}

fn redirects_to_https(options: &Options<'_>) -> bool {
    let is_known = |(option, value): (&String, &&str)| {
        matches!(
            (&**option, *value),
            ("redirectscheme.scheme" | "redirectscheme.permanent", _)
                | ("redirectscheme.port", "443")
        )
    };
    options.get("redirectscheme.scheme") == Some(&"https") && options.iter().all(is_known)
}

/// The middlewares of one router.
#[derive(Default)]
pub(super) struct Chain {
    pub redirects_to_https: bool,
    /// The services that define them.
    pub needs: BTreeSet<String>,
    /// For a request, in their order.
    pub(super) request: Vec<String>,
    /// For a response, which passes the middlewares backwards.
    pub(super) response: Vec<String>,
    /// Whether a header has changed that an authentication service may read.
    pub(super) has_changed_headers: bool,
    names: BTreeSet<String>,
    types: BTreeSet<&'static str>,
    page: Option<Page>,
    /// The settings skip error pages, so that only a sign-in page is served.
    skips_pages: bool,
    /// Why a page for 401 is skipped.
    skipped_sign_in: Option<Unsupported>,
    /// Whether a login follows the page, so that its refusals pass through that.
    page_covers_login: bool,
}

impl Chain {
    /// The options of the route.
    pub fn fields(&self) -> impl Iterator<Item = String> {
        let is_sign_in = self.page_covers_login && self.types.contains("forwardauth");
        let page = self
            .page
            .as_ref()
            .filter(|_| is_sign_in || !self.skips_pages);
        let after_login = page
            .filter(|_| !self.page_covers_login)
            .map(|_| "error-after-login".to_owned());
        let fields = self.request.iter().chain(self.response.iter().rev());
        fields
            .chain(page.into_iter().flat_map(|page| &page.fields))
            .cloned()
            .chain(after_login)
    }

    /// Returns the URL of a route that loses its sign-in page, and why.
    pub fn note(&self, route: &Route) -> Option<(String, String)> {
        route.options.forward_auth.as_ref()?;
        let why = self.skipped_sign_in.as_ref()?;
        let url = route.url();
        let note = format!("{url} responds with a bare 401 in place of its sign-in page: {why}");
        Some((url, note))
    }

    fn add_error_page(
        &mut self,
        options: &Options<'_>,
        definitions: &Definitions<'_>,
    ) -> Result<(), Unsupported> {
        self.skips_pages = definitions.skips_error_pages;
        if self.skips_pages && !error_page::is_sign_in(options) {
            return Ok(());
        }
        let page = match self.page {
            Some(_) => Err(Unsupported::Second),
            None => error_page::read(options, definitions),
        };
        match page {
            Ok(page) => {
                self.needs
                    .extend((!self.skips_pages).then(|| page.service.clone()));
                self.page = Some(page);
            }
            Err(why) if self.skips_pages => self.skipped_sign_in = Some(why),
            Err(why) => return Err(why),
        }
        Ok(())
    }

    pub fn add(&mut self, name: &str, definitions: &Definitions<'_>) -> Result<(), String> {
        if !self.names.insert(without_provider(name).to_owned()) {
            return Ok(());
        }
        if self.names.len() > MAX_MIDDLEWARES {
            return Err(format!("it has more than {MAX_MIDDLEWARES} middlewares"));
        }
        let added = definitions.find(name).and_then(|(options, service)| {
            self.needs.extend(service.map(str::to_owned));
            self.add_defined(options, definitions)
        });
        added.map_err(|why| format!("middleware {name}: {why}"))
    }

    fn add_defined(
        &mut self,
        all: &Options<'_>,
        definitions: &Definitions<'_>,
    ) -> Result<(), String> {
        let (mut kinds, mut options) = (BTreeSet::new(), Options::new());
        for (key, value) in all {
            let (kind, option) = key.split_once('.').unwrap_or((key, ""));
            kinds.insert(kind);
            options.insert(option.to_owned(), *value);
        }
        match Vec::from_iter(kinds)[..] {
            ["redirectscheme"] if redirects_to_https(all) => {
                self.redirects_to_https = true;
                Ok(())
            }
            ["redirectscheme"] => {
                Err("only a redirect to https on port 443 is supported".to_owned())
            }
            ["chain"] => list(&options, "middlewares", &[])?
                .into_iter()
                .try_for_each(|name| self.add(name, definitions)),
            ["ipallowlist" | "ipwhitelist"] => {
                self.add_list("ipallowlist", "allow", &list(&options, "sourcerange", &[])?)
            }
            ["stripprefix"] => {
                let prefixes = list(&options, "prefixes", &["forceslash"])?;
                self.add_list("stripprefix", "strip-prefix", &prefixes)
            }
            ["basicauth"] => self.add_basic_auth(&options),
            ["forwardauth"] => self.add_forward_auth(&options),
            ["redirectregex"] => self.add_redirect(&options),
            ["ratelimit"] => self.add_rate_limit(&options),

            // Its pages may hide what a task reveals in an error, so only the administrator may leave them out.
            ["errors"] => self
                .add_error_page(&options, definitions)
                .map_err(|why| format!("{why}; {SKIP_ADVICE}")),
            ["compress"] => self.add_compression(&options),
            ["headers"] => headers::add(self, &options),
            [kind] => Err(format!("the type {kind} is not supported")),
            _ => Err("it has several types".to_owned()),
        }
    }

    /// Two lists of one type would admit what either admits, where Traefik asks for both.
    fn add_list(&mut self, kind: &'static str, key: &str, values: &[&str]) -> Result<(), String> {
        if !self.types.insert(kind) {
            return Err(format!("a second {kind} on one router is not supported"));
        }
        self.request
            .extend(values.iter().map(|value| field(key, value)));
        Ok(())
    }

    fn add_basic_auth(&mut self, options: &Options<'_>) -> Result<(), String> {
        let users = list(options, "users", &["realm", "removeheader", "headerfield"])?;
        self.add_list("basicauth", "auth-user", &users)?;
        self.page_covers_login |= self.page.is_some();
        if !is_set(options, "removeheader")? {
            self.request.push("auth-keep-header".to_owned());
        }
        let header = options.get("headerfield").filter(|name| !name.is_empty());
        self.request
            .extend(header.map(|name| field("auth-user-header", name)));
        Ok(())
    }

    fn add_forward_auth(&mut self, options: &Options<'_>) -> Result<(), String> {
        check_known(
            options,
            &[
                "addauthcookiestoresponse",
                "address",
                "authresponseheaders",
                "trustforwardheader",
                "maxresponsebodysize",
                "preservelocationheader",
            ],
        )?;
        if self.types.contains("stripprefix") || self.has_changed_headers {
            return Err(
                "it must come before stripprefix and before changes of request headers".to_owned(),
            );
        }
        let address = options.get("address").ok_or("it has no address")?;
        self.add_list("forwardauth", "forward-auth", &[address])?;
        self.page_covers_login |= self.page.is_some();
        let cookies = items(
            options
                .get("addauthcookiestoresponse")
                .copied()
                .unwrap_or_default(),
        );
        self.request
            .extend(cookies.map(|name| field("forward-auth-cookie", name)));
        let names = items(
            options
                .get("authresponseheaders")
                .copied()
                .unwrap_or_default(),
        );
        self.request
            .extend(names.map(|name| field("forward-auth-header", name)));
        Ok(())
    }

    fn add_redirect(&mut self, options: &Options<'_>) -> Result<(), String> {
        check_known(options, &["regex", "replacement", "permanent"])?;
        if self.types.contains("stripprefix") {
            return Err("it must come before stripprefix".to_owned());
        }
        let text = |option: &str| options.get(option).copied().filter(|text| !text.is_empty());
        let (Some(regex), Some(replacement)) = (text("regex"), text("replacement")) else {
            return Err("it needs a regex and a replacement".to_owned());
        };
        let regex = pattern_from_go(regex);
        let key = if is_set(options, "permanent")? {
            "permanent-redirect"
        } else {
            "redirect"
        };
        self.request.push(field(
            key,
            &format!("{regex} {}", replacement.replace(' ', "%20")),
        ));
        Ok(())
    }

    fn add_rate_limit(&mut self, options: &Options<'_>) -> Result<(), String> {
        check_known(options, &["average", "period", "burst"])?;
        let text = |option: &str| {
            options
                .get(option)
                .copied()
                .filter(|text| !matches!(*text, "" | "0"))
        };
        let Some(average) = text("average") else {
            return Ok(());
        };
        let period = text("period").unwrap_or("1");
        let unit = if period.parse::<u32>().is_ok() {
            "s"
        } else {
            ""
        };
        self.add_list(
            "ratelimit",
            "rate-limit",
            &[&format!("{average}/{period}{unit}")],
        )?;
        self.request
            .push(field("rate-burst", text("burst").unwrap_or("1")));
        Ok(())
    }

    fn add_compression(&mut self, options: &Options<'_>) -> Result<(), String> {
        check_known(
            options,
            &[
                "",
                "excludedcontenttypes",
                "minresponsebodybytes",
                "encodings",
                "defaultencoding",
            ],
        )?;
        if options
            .get("")
            .is_some_and(|value| flag(value) == Some(false))
        {
            return Err(unsupported("compress", "false"));
        }
        if self.types.insert("compress") {
            self.request.push("compress".to_owned());
        }
        let types = items(
            options
                .get("excludedcontenttypes")
                .copied()
                .unwrap_or_default(),
        );
        self.request
            .extend(types.map(|media| field("compress-except", media)));
        Ok(())
    }
}

/// The error has no value, which may be a password.
fn check_known(options: &Options<'_>, known: &[&str]) -> Result<(), String> {
    match options
        .keys()
        .find(|option| !known.contains(&option.as_str()))
    {
        Some(option) => Err(format!("the option {option:?} is not supported")),
        None => Ok(()),
    }
}

/// Returns the list that a middleware needs. It may have the `other` options too.
fn list<'a>(options: &Options<'a>, name: &str, other: &[&str]) -> Result<Vec<&'a str>, String> {
    check_known(options, &[other, &[name]].concat())?;
    let values = Vec::from_iter(items(options.get(name).copied().unwrap_or_default()));
    if values.is_empty() {
        return Err(format!("it has no {name}"));
    }
    Ok(values)
}

pub(super) fn is_set(options: &Options<'_>, name: &str) -> Result<bool, String> {
    match options.get(name).filter(|value| !value.is_empty()) {
        Some(value) => {
            flag(value).ok_or_else(|| format!("{name}={value} is neither true nor false"))
        }
        None => Ok(false),
    }
}
