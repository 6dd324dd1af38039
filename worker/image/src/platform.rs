//! Checks a requested platform against this node's.

use skep_proto::spec::Platform;

use super::config::architecture;
use super::variant;

/// Checks that `OS`, `ARCHITECTURE` or `OS/ARCHITECTURE[/VARIANT]` names this node's platform, and that an image which is
/// available for `offered` has it. An image that names no platform passes.
///
/// Tasks find images by name, so a name must never refer to an image that was chosen for another machine.
///
/// # Errors
/// Returns a message for the user.
pub fn check_platform(requested: &str, offered: &[Platform]) -> Result<(), String> {
    check_for(architecture(), requested, offered)
}

fn check_for(own: &str, requested: &str, offered: &[Platform]) -> Result<(), String> {
    let lower = requested.to_ascii_lowercase();
    let (os, arch, variant) = match lower.split('/').collect::<Vec<_>>()[..] {
        ["linux"] => ("linux", own, ""),
        [arch] => ("linux", arch, ""),
        [os, arch] => (os, arch, ""),
        [os, arch, variant] => (os, arch, variant),
        _ => ("", "", ""),
    };
    if os.is_empty() || arch.is_empty() {
        return Err(format!(
            "\"{requested}\" is not a platform such as linux/{own}"
        ));
    }
    let platform = Platform {
        os: os.to_owned(),
        arch: arch.to_owned(),
    };
    if !platform.fits("linux", own) || variant::level(own, variant) != Some(0) {
        return Err(format!(
            "platform {requested} is not supported on this node: it stores images only for linux/{own}, without a CPU \
             variant"
        ));
    }
    if offered.is_empty() || offered.iter().any(|it| it.fits("linux", own)) {
        return Ok(());
    }
    let found = offered.iter().map(|it| format!("{}/{}", it.os, it.arch));
    let found = found.collect::<Vec<_>>().join(", ");
    Err(format!(
        "the image is not available for linux/{own}; it has {found}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_platform_is_accepted() {
        for (own, requested, offered, refusal) in [
            ("amd64", "linux/amd64", "arm64 amd64", ""),
            ("amd64", "Linux/x86_64", "", ""),
            ("amd64", "linux", "amd64", ""),
            ("arm64", "aarch64", "arm64", ""),
            ("arm64", "linux/arm64/v8", "arm64", ""),
            ("amd64", "linux/amd64", "arm64", "it has linux/arm64"),
            ("amd64", "linux/arm64", "arm64 amd64", "not supported"),
            ("amd64", "linux/amd64/v3", "amd64", "not supported"),
            ("amd64", "windows/amd64", "", "not supported"),
            ("amd64", "linux/", "", "not a platform"),
            ("amd64", "a/b/c/d", "", "not a platform"),
        ] {
            let offered = offered.split_whitespace().map(|arch| Platform {
                os: "linux".to_owned(),
                arch: arch.to_owned(),
            });
            let result = check_for(own, requested, &offered.collect::<Vec<_>>());
            assert_eq!(result.is_ok(), refusal.is_empty(), "{requested}");
            assert!(result.err().unwrap_or_default().contains(refusal));
        }
    }
}
