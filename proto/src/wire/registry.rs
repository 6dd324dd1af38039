//! Wire conversions for registry credentials.

use std::fmt;
use std::sync::Arc;

use super::WireError;
use crate::image::RegistryAuth;
use crate::login::{Login, Logins};
use crate::service::Service;
use crate::wire;

impl From<&RegistryAuth> for wire::RegistryAuth {
    fn from(auth: &RegistryAuth) -> Self {
        Self {
            username: auth.username.clone(),
            password: auth.password.clone(),
            identity_token: auth.identity_token.clone(),
        }
    }
}

impl From<wire::RegistryAuth> for RegistryAuth {
    fn from(from: wire::RegistryAuth) -> Self {
        Self {
            username: from.username,
            password: from.password,
            identity_token: from.identity_token,
        }
    }
}

impl fmt::Debug for wire::RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistryAuth { (not shown) }")
    }
}

/// Encodes a service with its registry credentials, for the Raft log and snapshots, which are encrypted. `From` omits
/// them.
pub fn with_auth(service: &Service) -> wire::Service {
    wire::Service {
        registry_auth: service
            .logins
            .of(&service.spec.task.container.image.name)
            .map(|auth| auth.as_ref().into()),
        logins: service
            .logins
            .by_registry
            .iter()
            .map(|(registry, login)| wire::RegistryLogin {
                registry: registry.clone(),
                now: Some(login.now.as_ref().into()),
                before: login.before.as_deref().map(Into::into),
            })
            .collect(),
        ..service.into()
    }
}

/// Decodes the logins in the Raft log. `alone` is the single login that older releases stored, for the registry of
/// `image`.
pub(super) fn logins(
    image: &str,
    alone: Option<wire::RegistryAuth>,
    all: Vec<wire::RegistryLogin>,
) -> Result<Logins, WireError> {
    let mut logins = Logins::default();
    if let Some(alone) = alone.filter(|_| all.is_empty()) {
        logins.give(image, alone.into());
    }
    for login in all {
        let now = login.now.ok_or_else(|| WireError::missing("logins.now"))?;
        let kept = Login {
            now: Arc::new(now.into()),
            before: login.before.map(|auth| Arc::new(auth.into())),
        };
        logins.by_registry.insert(login.registry, kept);
    }
    Ok(logins)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::arbitrary::Generator;

    #[test]
    fn only_the_log_gets_a_services_credentials_and_nothing_prints_them() {
        let auth = RegistryAuth {
            username: "me".into(),
            password: "sesame".into(),
            identity_token: "open".into(),
        };
        let mut service = Generator::new(7).service();
        let image = service.spec.task.container.image.name.clone();
        service.logins.give(&image, auth.clone());
        // What a release wrote that knew no more.
        let alone = wire::Service {
            logins: Vec::new(),
            ..with_auth(&service)
        };
        assert_eq!(Service::try_from(alone).unwrap(), service);
        let other = RegistryAuth {
            password: "sesame, too".into(),
            ..auth
        };
        service.logins.give(&image, other.clone());
        service.logins.give("other.lan/app", other);
        assert_eq!(Service::try_from(with_auth(&service)).unwrap(), service);
        let shown = wire::Service::from(&service);
        assert_eq!((shown.registry_auth, shown.logins), (None, Vec::new()));
        for text in [format!("{service:?}"), format!("{:?}", with_auth(&service))] {
            assert!(!text.contains("sesame") && !text.contains("open"), "{text}");
        }
    }
}
