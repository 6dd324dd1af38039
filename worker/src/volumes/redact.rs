//! Hides credentials in a volume's options, for errors and logs. Pure.

use std::collections::BTreeMap;

const HIDDEN: &str = "********";
/// Parts of the names of mount options whose value is, or may be, a credential.
const SECRET: [&str; 7] = ["pass", "pwd", "secret", "key", "token", "cred", "auth"];
/// Options that are shown even after a credential. Other words there may be the rest of one that has a comma.
const HARMLESS: [&str; 12] = [
    "addr",
    "port",
    "vers",
    "nfsvers",
    "sec",
    "uid",
    "gid",
    "domain",
    "file_mode",
    "dir_mode",
    "ro",
    "rw",
];

/// The value of a driver option as it may be shown.
pub(super) fn option(key: &str, value: &str) -> String {
    match key {
        "o" => mount_options(value),
        "device" => device(value),
        _ => value.to_owned(),
    }
}

/// A plugin's message without the credentials among the options that it was given.
pub(super) fn message(text: &str, options: &BTreeMap<String, String>) -> String {
    let mut text = text.to_owned();
    for (key, value) in options.iter().filter(|it| !it.1.is_empty()) {
        let is_secret = SECRET
            .iter()
            .any(|it| key.to_ascii_lowercase().contains(it));
        let shown = if is_secret {
            HIDDEN.to_owned()
        } else {
            mount_options(&device(value))
        };
        text = text.replace(value, &shown);
    }
    text
}

/// A list of mount options without credentials.
pub(super) fn mount_options(options: &str) -> String {
    let (mut shown, mut after_secret) = (Vec::new(), false);
    for word in options.split(',') {
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        let name = key.to_ascii_lowercase();
        if after_secret && !HARMLESS.contains(&key) {
            continue;
        }
        // mount.cifs(8) takes `user=NAME%PASSWORD`.
        let secret = SECRET.iter().any(|part| name.contains(part)) || value.contains(['%', '@']);
        if secret && word.contains('=') {
            after_secret = true;
            shown.push(format!("{key}={HIDDEN}"));
        } else {
            shown.push(word.to_owned());
        }
    }
    shown.join(",")
}

/// A device without the login of `//USER:PASSWORD@SERVER/SHARE`.
pub(super) fn device(device: &str) -> String {
    let Some((login, rest)) = device.rsplit_once('@') else {
        return device.to_owned();
    };
    let scheme = login.split_once("//").map(|(scheme, _)| scheme);
    match scheme.filter(|scheme| scheme.is_empty() || scheme.ends_with(':')) {
        Some(scheme) => format!("{scheme}//{HIDDEN}@{rest}"),
        None => format!("{HIDDEN}@{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden_and_the_rest_is_shown() {
        for (key, value, shown) in [
            ("o", "addr=a,size=1m,noexec", "addr=a,size=1m,noexec"),
            (
                "o",
                "username=app,password=MARK,vers=3",
                "username=app,password=********,vers=3",
            ),
            ("o", "PASS=MARK,,MARK=MARK,MARK,ro", "PASS=********,ro"),
            ("o", "user=app%MARK", "user=********"),
            (
                "o",
                "name=admin,secret=MARK==",
                "name=admin,secret=********",
            ),
            ("device", "//server/share", "//server/share"),
            (
                "device",
                "//app:MA@RK@server/share",
                "//********@server/share",
            ),
            (
                "device",
                "https://app:MARK@server/",
                "https://********@server/",
            ),
            ("device", "app:MARK@server:/srv", "********@server:/srv"),
        ] {
            assert_eq!(option(key, value), shown);
        }
    }
}
