//! Turns the sticky cookie of Traefik's service into the options of a route. Pure.

use std::collections::BTreeMap;

use skep_proto::route::field;

use super::flag;

#[derive(Default)]
pub(super) struct Cookie {
    /// `None` if the service has no cookie, and empty for the default.
    name: Option<String>,
    /// Empty for one without a value.
    attributes: BTreeMap<&'static str, String>,
}

impl Cookie {
    /// Returns whether the option is a valid one of the cookie.
    pub fn set(&mut self, option: &str, value: &str) -> bool {
        let Some(option) = option.strip_prefix("loadbalancer.sticky") else {
            return false;
        };
        let attribute = match (option, flag(value)) {
            // Without `.cookie`, Traefik sets none either.
            ("", Some(_)) | (".cookie", Some(false)) => return true,
            (".cookie", Some(true)) => None,
            (".cookie.name", _) => {
                self.name = Some(value.to_owned());
                None
            }
            (".cookie.secure", Some(is_on)) => is_on.then_some(("Secure", "")),
            (".cookie.httponly", Some(is_on)) => is_on.then_some(("HttpOnly", "")),
            (".cookie.samesite" | ".cookie.path" | ".cookie.domain", _) if value.is_empty() => None,
            (".cookie.samesite", _) => Some(("SameSite", value)),
            (".cookie.path", _) => Some(("Path", value)),
            (".cookie.domain", _) => Some(("Domain", value)),
            (".cookie.maxage", _) if value.parse::<i64>().is_ok() => {
                (value != "0").then_some(("Max-Age", value))
            }
            _ => return false,
        };
        self.name.get_or_insert_default();
        self.attributes
            .extend(attribute.map(|(name, value)| (name, value.to_owned())));
        true
    }

    /// The options, each after a comma.
    pub fn fields(mut self) -> String {
        let Some(name) = self.name else {
            return String::new();
        };
        self.attributes
            .entry("Path")
            .or_insert_with(|| "/".to_owned());
        let attributes = self.attributes.into_iter().map(|(name, value)| {
            if value.is_empty() {
                name.to_owned()
            } else {
                format!("{name}={value}")
            }
        });
        let attributes = Vec::from_iter(attributes).join("; ");
        format!(
            ",{},{}",
            field("sticky", &name),
            field("sticky-attributes", &attributes)
        )
    }
}
