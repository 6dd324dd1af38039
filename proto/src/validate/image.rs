//! The grammar of image references: `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`. Pure.

use super::{Invalid, invalid};
use crate::image::{Digest, split_registry};
use crate::limits::IMAGE;

/// Longest repository path, as registries accept it.
const MAX_PATH: usize = 255;
/// Longest tag, as registries accept it.
const MAX_TAG: usize = 128;

/// Checks an image reference.
///
/// # Errors
/// Says which part is wrong.
pub fn image(field: &'static str, text: &str) -> Result<(), Invalid> {
    IMAGE.check(field, text.len())?;
    reference(text).map_err(|reason| {
        let expected = "expected [HOST[:PORT]/]PATH[:TAG][@sha256:DIGEST]";
        invalid(
            field,
            format!("{text:?} is not an image's name: {reason}; {expected}"),
        )
    })
}

fn reference(text: &str) -> Result<(), String> {
    let name = match text.split_once('@') {
        Some((name, digest)) => {
            digest.parse::<Digest>().map_err(|it| it.to_string())?;
            name
        }
        None => text,
    };
    let (registry, rest) = split_registry(name);
    let in_host = |c: char| c.is_ascii_alphanumeric() || "._-:[]".contains(c);
    if !registry.chars().all(in_host) {
        return Err(format!("{registry:?} is not a host name or address"));
    }
    match rest.rsplit_once(':') {
        Some((path, tag)) if !tag.contains('/') => image_path(path).and(image_tag(tag)),
        _ => image_path(rest),
    }
}

/// Checks the repository path of an image reference, such as `library/nginx`.
///
/// # Errors
/// Says which rule it breaks.
pub fn image_path(path: &str) -> Result<(), String> {
    if path.is_empty() {
        return Err("the repository path is missing".to_owned());
    }
    if path.len() > MAX_PATH {
        return Err(format!("its path has more than {MAX_PATH} characters"));
    }
    let edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    for part in path.split('/') {
        if !part.starts_with(edge) || !part.ends_with(edge) {
            return Err(format!(
                "\"{part}\" does not begin and end with a small letter or a digit"
            ));
        }
        let fits = |c: char| edge(c) || matches!(c, '.' | '_' | '-');
        if let Some(other) = part.chars().find(|c| !fits(*c)) {
            return Err(format!("\"{other}\" is not allowed in \"{part}\""));
        }
    }
    Ok(())
}

/// Checks the tag of an image reference.
///
/// # Errors
/// Says what a tag may hold.
pub fn image_tag(tag: &str) -> Result<(), String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if (1..=MAX_TAG).contains(&tag.len()) && !tag.starts_with(['.', '-']) && tag.chars().all(fits) {
        return Ok(());
    }
    Err(format!(
        "\"{tag}\" is not a tag: up to {MAX_TAG} letters, digits, dots, dashes and underscores"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_follow_dockers_grammar() {
        let pinned = format!("r.io:5000/a/b_c:v1.2@sha256:{}", "0".repeat(64));
        for good in ["nginx", "me/app:1", "[::1]:5000/app", "Host/app", &pinned] {
            assert_eq!(image("IMAGE", good), Ok(()), "{good}");
        }
        for bad in [
            "App",
            "a b",
            "app:",
            "app:\u{1b}[2K",
            "r\n.io/app",
            "r.io/../app",
            "r.io?x=/app",
            "app@sha256:00",
        ] {
            assert!(image("IMAGE", bad).is_err(), "{bad:?}");
        }
    }
}
