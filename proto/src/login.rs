//! A service's registry credentials, which are sent only to their own registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::image::{RegistryAuth, split_registry};

/// A service's logins, at most one per registry, so that none is sent to another registry and tasks of every revision
/// use the newest.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Logins {
    /// By registry, as [`split_registry`] names it.
    pub by_registry: BTreeMap<String, Login>,
}

/// A login and the one it replaced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login {
    /// The current credentials.
    pub now: Arc<RegistryAuth>,
    /// The previous credentials, for rollback.
    pub before: Option<Arc<RegistryAuth>>,
}

impl Logins {
    /// The login for the registry of an image.
    pub fn of(&self, image: &str) -> Option<&Arc<RegistryAuth>> {
        let login = self.by_registry.get(split_registry(image).0)?;
        Some(&login.now)
    }

    /// Sets the login for the registry of an image, replacing the current one.
    pub fn give(&mut self, image: &str, auth: RegistryAuth) {
        let old = self.by_registry.remove(split_registry(image).0);
        let login = match old {
            Some(old) if *old.now == auth => old,
            old => Login {
                now: Arc::new(auth),
                before: old.map(|old| old.now),
            },
        };
        let registry = split_registry(image).0.to_owned();
        self.by_registry.insert(registry, login);
    }

    /// Reverts to the previous login for the registry of an image. Returns `false` if there is none.
    #[must_use]
    pub fn turn_back(&mut self, image: &str) -> bool {
        let login = self.by_registry.get_mut(split_registry(image).0);
        let Some(Login { now, before }) = login else {
            return false;
        };
        let Some(before) = before else {
            return false;
        };
        std::mem::swap(now, before);
        true
    }

    /// Removes the logins for registries that none of these images uses.
    pub fn keep_for<'a>(&mut self, images: impl Iterator<Item = &'a str> + Clone) {
        let named = |registry: &str| {
            images
                .clone()
                .any(|image| split_registry(image).0 == registry)
        };
        self.by_registry.retain(|registry, _| named(registry));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn auth(password: &str) -> RegistryAuth {
        RegistryAuth {
            username: "me".to_owned(),
            password: password.to_owned(),
            identity_token: String::new(),
        }
    }

    fn shown<'a>(logins: &'a Logins, image: &str) -> Option<&'a str> {
        logins.of(image).map(|auth| &*auth.password)
    }

    #[test]
    fn a_login_is_sent_only_to_its_own_registry() {
        let mut logins = Logins::default();
        logins.give("a.lan/app:1", auth("one"));
        assert_eq!(shown(&logins, "a.lan/other:2"), Some("one"));
        for other in ["b.lan/app:1", "a.lan:5000/app:1", "app:1"] {
            assert_eq!(shown(&logins, other), None, "{other}");
        }
        logins.give("docker.io/library/nginx", auth("hub"));
        assert_eq!(shown(&logins, "nginx:1.25"), Some("hub"));
        logins.keep_for(["nginx:1.25", "index.docker.io/me/app"].into_iter());
        assert_eq!(shown(&logins, "a.lan/app:1"), None);
        assert_eq!(shown(&logins, "me/app"), Some("hub"));
    }

    #[test]
    fn the_previous_login_is_kept_for_rollback() {
        let mut logins = Logins::default();
        assert!(!logins.turn_back("a.lan/app"));
        logins.give("a.lan/app", auth("one"));
        assert!(!logins.turn_back("a.lan/app"));
        logins.give("a.lan/app", auth("two"));
        // Setting the same login again keeps the previous one.
        logins.give("a.lan/app", auth("two"));
        assert!(logins.turn_back("a.lan/app"));
        assert_eq!(shown(&logins, "a.lan/app"), Some("one"));
        assert!(logins.turn_back("a.lan/app"));
        assert_eq!(shown(&logins, "a.lan/app"), Some("two"));
    }
}
