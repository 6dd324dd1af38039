//! Gives the daemon the proxy variables of an installation. systemd passes none on by itself.

const NAMES: [&str; 4] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];

/// Its name puts it before the `override.conf` of `systemctl edit`, which therefore wins.
pub(super) const DROP_IN: &str = "/etc/systemd/system/skep.service.d/10-skep-proxy.conf";

/// Returns the drop-in for the proxy of this process or, since sudo removes such variables, of `/etc/environment`.
pub(super) fn drop_in() -> Option<String> {
    let own = std::env::vars_os();
    let own =
        own.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let file = || std::fs::read_to_string("/etc/environment").unwrap_or_default();
    text(own).or_else(|| text(parse(&file()).into_iter()))
}

/// Reads the format of pam_env.
fn parse(file: &str) -> Vec<(String, String)> {
    let assignments = file.lines().filter_map(|line| {
        let line = line.trim();
        let (name, value) = line.trim_prefix("export ").split_once('=')?;
        Some((name.to_owned(), value.trim_matches(['"', '\'']).to_owned()))
    });
    assignments.collect()
}

fn text(variables: impl Iterator<Item = (String, String)>) -> Option<String> {
    let mut variables = Vec::from_iter(variables.filter(|(name, value)| {
        let is_known = NAMES
            .iter()
            .any(|known| name == known || *name == known.to_lowercase());
        is_known && !value.is_empty() && !value.contains(char::is_control)
    }));
    if variables
        .iter()
        .all(|(name, _)| name.eq_ignore_ascii_case("NO_PROXY"))
    {
        return None;
    }

    variables.sort();
    let mut text =
        "# Written by skep install. Override it with: systemctl edit skep\n[Service]\n".to_owned();
    for (name, value) in variables {
        let value = value
            .replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('%', "%%");
        text.push_str(&format!("Environment=\"{name}={value}\"\n"));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_proxy_variables_are_kept_and_they_stay_text() {
        let file = "PATH=/bin\n# http_proxy=old\nexport https_proxy=\"http://me:a%40b@proxy:3128\"\r\nNO_PROXY='a,b'\n";
        let written = text(parse(file).into_iter()).unwrap();
        assert_eq!(
            Vec::from_iter(written.lines().skip(2)),
            [
                "Environment=\"NO_PROXY=a,b\"",
                "Environment=\"https_proxy=http://me:a%%40b@proxy:3128\""
            ]
        );
        assert_eq!(text(parse("NO_PROXY=a\nHTTP_PROXY=\n").into_iter()), None);
    }
}
