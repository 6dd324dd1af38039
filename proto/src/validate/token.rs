//! Validation of token specs. Pure.

use super::{Invalid, MAX_REPLICAS, invalid, name};
use crate::token::{DeployScope, MAX_IMAGES, MAX_SERVICES, TokenRole, TokenSpec};

/// Checks a token's spec.
///
/// # Errors
/// Reports the first invalid option.
pub fn token(spec: &TokenSpec) -> Result<(), Invalid> {
    name("NAME", &spec.name)?;
    match &spec.role {
        TokenRole::Admin | TokenRole::Read => Ok(()),
        TokenRole::Deploy(bounds) => deploy(bounds),
    }
}

fn deploy(bounds: &DeployScope) -> Result<(), Invalid> {
    if bounds.services.is_empty() {
        return Err(invalid(
            "--service",
            "a deploy token needs at least one service",
        ));
    }
    if bounds.services.len() > MAX_SERVICES {
        let reason = format!("a token can list at most {MAX_SERVICES} services");
        return Err(invalid("--service", reason));
    }
    for service in &bounds.services {
        name("--service", service)?;
    }
    if bounds.images.is_empty() && bounds.replicas.is_none() {
        return Err(invalid(
            "--image",
            "this deploy token could change nothing; specify which images it may roll out, or with --replicas how \
             many replicas it may request",
        ));
    }
    if bounds.images.is_empty() && bounds.jobs {
        return Err(invalid(
            "--before-update",
            "a job must run one of the token's images; specify them with --image",
        ));
    }
    if bounds.images.len() > MAX_IMAGES {
        let reason = format!("a token can have at most {MAX_IMAGES} image patterns");
        return Err(invalid("--image", reason));
    }
    match bounds.replicas {
        Some(range) if range.least > range.most || range.most > MAX_REPLICAS => Err(invalid(
            "--replicas",
            format!("{range} must be an ascending range, up to at most {MAX_REPLICAS}"),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::ReplicaRange;

    #[test]
    fn a_deploy_token_names_services_and_what_may_change() {
        let check = |services: &[&str], images: &[&str], range: Option<(u32, u32)>| {
            let bounds = DeployScope {
                services: services.iter().map(ToString::to_string).collect(),
                images: images.iter().filter_map(|text| text.parse().ok()).collect(),
                replicas: range.map(|(least, max)| ReplicaRange { least, most: max }),
                jobs: false,
            };
            let role = TokenRole::Deploy(bounds);
            let name = "ci".into();
            token(&TokenSpec { name, role }).map_err(|error| error.field)
        };
        assert_eq!(check(&["web"], &["r.io/web"], None), Ok(()));
        assert_eq!(check(&["web"], &[], Some((1, 3))), Ok(()));
        assert_eq!(check(&[], &["r.io/web"], None), Err("--service"));
        assert_eq!(check(&["-web"], &["r.io/web"], None), Err("--service"));
        assert_eq!(check(&["web"], &[], None), Err("--image"));
        assert_eq!(check(&["web"], &[], Some((3, 1))), Err("--replicas"));
        assert_eq!(check(&["web"], &[], Some((1, u32::MAX))), Err("--replicas"));
    }
}
