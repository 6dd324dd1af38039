//! Hides credentials that an error would repeat, such as a token given in place of a file name.

/// How join tokens, access tokens and unlock keys start.
const TOKENS: [&str; 3] = ["SKEP-1-", "SKEPT-1-", "SKEPKEY-1-"];
const HIDDEN: &str = "***";

/// `text` without the secret part of tokens, and without the password of `USER:PASSWORD@HOST`.
pub(crate) fn redact(text: &str) -> String {
    let words = text.split_inclusive([' ', '\n', '"', '\'', ',']);
    words
        .map(|word| without_token(&without_password(word)))
        .collect()
}

fn without_token(word: &str) -> String {
    let found = TOKENS
        .iter()
        .find_map(|mark| Some(word.find(mark)? + mark.len()));
    let Some((head, rest)) = found.and_then(|at| word.split_at_checked(at)) else {
        return word.to_owned();
    };
    let tail = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '-');
    let hidden = if tail.len() < rest.len() { HIDDEN } else { "" };
    format!("{head}{hidden}{tail}")
}

fn without_password(word: &str) -> String {
    let start = word.find("://").map_or(0, |at| at + "://".len());
    let (scheme, rest) = word.split_at(start);
    let parts = rest
        .rsplit_once('@')
        .and_then(|(login, host)| Some((login.split_once(':')?.0, host)));
    match parts {
        // Not NAME:TAG@DIGEST, and not the caller token:NAME@ADDRESS.
        Some((user, host))
            if start > 0
                || (host.contains(['.', '/']) && user != "token" && !host.starts_with("sha")) =>
        {
            format!("{scheme}{user}:{HIDDEN}@{host}")
        }
        _ => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden_and_nothing_else() {
        for (text, shown) in [
            (
                "\"https://me:p@ss@mirror\": no",
                "\"https://me:***@mirror\": no",
            ),
            (
                "registry me:sesame@127.0.0.1:1 is down",
                "registry me:***@127.0.0.1:1 is down",
            ),
            (
                "cannot read SKEPT-1-ab-cd: gone",
                "cannot read SKEPT-1-***: gone",
            ),
            ("SKEP-1-ab SKEPKEY-1-c", "SKEP-1-*** SKEPKEY-1-***"),
        ] {
            assert_eq!(redact(text), shown);
        }
        for text in [
            "it should begin with \"SKEPT-1-\"",
            "host:5000/web:1@sha256:ab.",
            "begun by token:ci@10.0.0.1 and anna@node.lan",
        ] {
            assert_eq!(redact(text), text);
        }
    }
}
