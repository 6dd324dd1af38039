//! The options of a route for error pages and cookies. Pure.

use std::ops::RangeInclusive;

use http::{HeaderName, StatusCode};

use super::options::{ForwardAuth, field};

/// The page that a client gets in place of an error.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ErrorPage {
    /// The service that has it. Its target may name `{status}`, `{originalStatus}` and `{url}`.
    pub address: Option<ForwardAuth>,
    /// The refusals of a login stay as they are.
    pub after_login: bool,
    statuses: Vec<RangeInclusive<u16>>,
    rewrites: Vec<(RangeInclusive<u16>, StatusCode)>,
}

/// The cookies that the proxy adds to a response.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cookies {
    /// The names of those that the authentication service may set while it admits a request.
    pub from_auth: Vec<String>,
    /// The name of the one that keeps a client with one task; empty for the default.
    pub sticky: Option<String>,
    /// What follows its value, in place of the default.
    pub sticky_attributes: Option<String>,
}

impl ErrorPage {
    /// The status with which the page replaces a response; `None` if it does not.
    pub fn status_for(&self, original: StatusCode) -> Option<StatusCode> {
        let code = original.as_u16();
        self.statuses.iter().find(|range| range.contains(&code))?;
        let rewrite = self
            .rewrites
            .iter()
            .find(|(range, _)| range.contains(&code));
        Some(rewrite.map_or(original, |(_, status)| *status))
    }

    /// Returns whether the option is known.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<bool, &'static str> {
        match (key, value) {
            ("error-page", _) => {
                let address = ForwardAuth::parse(value)
                    .ok()
                    .filter(|address| !address.is_site);
                self.address =
                    Some(address.ok_or(
                        "expected http://SERVICE:PORT/PATH with a service of this cluster",
                    )?);
            }
            ("error-status", _) => {
                let range = statuses(value)
                    .ok_or("expected a status from 300 to 599, or a range such as 500-599")?;
                self.statuses.push(range);
            }
            ("error-rewrite", _) => self
                .rewrites
                .push(rewrite(value).ok_or("expected two statuses, such as 401:302")?),
            ("error-after-login", "" | "true" | "false") => self.after_login = value != "false",
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn is_incomplete(&self) -> bool {
        *self != Self::default() && (self.address.is_none() || self.statuses.is_empty())
    }

    pub(super) fn add_fields(&self, fields: &mut Vec<String>) {
        let text = |range: &RangeInclusive<u16>| format!("{}-{}", range.start(), range.end());
        fields.extend(
            self.address
                .iter()
                .map(|address| field("error-page", &address.url())),
        );
        fields.extend(
            self.statuses
                .iter()
                .map(|range| field("error-status", &text(range))),
        );
        for (range, status) in &self.rewrites {
            fields.push(format!("error-rewrite={}:{}", text(range), status.as_u16()));
        }
        fields.extend(self.after_login.then(|| "error-after-login".to_owned()));
    }
}

fn statuses(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let status = |text: &str| text.parse().ok().filter(|code| (300..600).contains(code));
    Some(status(first)?..=status(last)?).filter(|range| !range.is_empty())
}

fn rewrite(text: &str) -> Option<(RangeInclusive<u16>, StatusCode)> {
    let (from, to) = text.split_once(':')?;
    let status = to.parse::<StatusCode>().ok();
    statuses(from).zip(status.filter(|status| (200..600).contains(&status.as_u16())))
}

impl Cookies {
    /// Returns whether the option is known.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<bool, &'static str> {
        match (key, value) {
            ("forward-auth-cookie", _) => self.from_auth.push(cookie_name(value)?),
            ("sticky", "" | "true" | "false") => self.sticky = (value != "false").then(String::new),
            ("sticky", _) => self.sticky = Some(cookie_name(value)?),
            ("sticky-attributes", _) => {
                if value.is_empty() || !value.is_ascii() || value.contains(char::is_control) {
                    return Err("expected the attributes of a cookie, such as \"Path=/; Secure\"");
                }
                self.sticky_attributes = Some(value.to_owned());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn add_fields(&self, fields: &mut Vec<String>) {
        for (key, values) in [
            ("forward-auth-cookie", self.from_auth.as_slice()),
            ("sticky", self.sticky.as_slice()),
            ("sticky-attributes", self.sticky_attributes.as_slice()),
        ] {
            fields.extend(values.iter().map(|value| field(key, value)));
        }
    }
}

/// The names of cookies and of headers have the same characters.
fn cookie_name(text: &str) -> Result<String, &'static str> {
    HeaderName::from_bytes(text.as_bytes())
        .or(Err("expected the name of a cookie, such as session"))?;
    Ok(text.to_owned())
}
