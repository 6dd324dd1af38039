//! Git repositories as build contexts and as sources of `ADD`. This file reads their URLs, and is pure.

mod checkout;

pub use checkout::Checkout;

/// A commit of a Git repository, or a directory in it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Repository {
    /// Without a query, a fragment or the login of an HTTP URL.
    url: String,
    /// `USER[:PASSWORD]` of an HTTP URL.
    login: Option<String>,
    /// A branch, a tag, another ref or a commit; by default the repository's `HEAD`.
    reference: Option<String>,
    directory: Option<String>,
    /// What the ID of the commit must start with.
    commit: Option<String>,
    has_submodules: bool,
    pub(crate) keeps_git_dir: bool,
}

impl Repository {
    /// Reads `URL[?OPTIONS][#REF[:DIRECTORY]]`. Returns `None` for a text that Docker does not take for a repository.
    ///
    /// # Errors
    /// Names the invalid part. It does not repeat the URL, which may have a password.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        let (url, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (url, query) = url.split_once('?').unwrap_or((url, ""));
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let is_http = matches!(scheme, "http" | "https");
        let is_scp = scheme.is_empty() && url.starts_with("git@") && url.contains(':');
        if !(is_scp || matches!(scheme, "git" | "ssh") || is_http && url.ends_with(".git")) {
            return Ok(None);
        }
        let authority = rest.split('/').next().unwrap_or_default();
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        // An HTTP host becomes part of a key in git's configuration, where `=` would start a value.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._:[]-".contains(c);
        if host.is_empty()
            || is_http && !host.chars().all(is_plain)
            || host.starts_with('-')
            || rest.starts_with('-')
            || url.contains(char::is_control)
        {
            return Err("the Git URL has no valid host".to_owned());
        }
        let login = Some(login).filter(|it| is_http && !it.is_empty());
        let mut repository = Self {
            url: login.map_or_else(
                || url.to_owned(),
                |it| url.replacen(&format!("{it}@"), "", 1),
            ),
            login: login.map(str::to_owned),
            reference: None,
            directory: None,
            commit: None,
            has_submodules: true,
            keeps_git_dir: false,
        };
        let (reference, directory) = fragment.split_once(':').unwrap_or((fragment, ""));
        for (name, value) in [("ref", reference), ("subdir", directory)] {
            if !value.is_empty() {
                repository.set(name, value)?;
            }
        }
        let mut options = url::Url::parse("git:").map_err(|it| it.to_string())?;
        options.set_query(Some(query));
        for (name, value) in options.query_pairs() {
            repository.set(&name, &value)?;
        }
        Ok(Some(repository))
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let switch = || match value {
            "" | "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(format!("{name} in the Git URL must be true or false")),
        };
        let (field, value) = match name {
            "ref" => (&mut self.reference, reference(value)?.to_owned()),
            "branch" => (
                &mut self.reference,
                format!(
                    "refs/heads/{}",
                    reference(value)?.trim_start_matches("refs/heads/")
                ),
            ),
            "tag" => (
                &mut self.reference,
                format!(
                    "refs/tags/{}",
                    reference(value)?.trim_start_matches("refs/tags/")
                ),
            ),
            "subdir" => (&mut self.directory, value.to_owned()),
            "checksum" | "commit" => return self.require_commit(value),
            "submodules" => return switch().map(|it| self.has_submodules = it),
            "keep-git-dir" => return switch().map(|it| self.keeps_git_dir = it),
            _ => {
                return Err(format!(
                    "the Git URL has the unknown option \"{name}\"; the options are ref, branch, tag, subdir, checksum, \
                     submodules and keep-git-dir"
                ));
            }
        };
        set_once(field, value, name)
    }

    pub(crate) fn require_commit(&mut self, prefix: &str) -> Result<(), String> {
        if !is_commit(prefix) {
            return Err(format!("the checksum \"{prefix}\" is not a commit ID"));
        }
        set_once(&mut self.commit, prefix.to_ascii_lowercase(), "checksum")
    }

    pub(crate) fn uses_ssh(&self) -> bool {
        self.url.starts_with("ssh://") || self.url.starts_with("git@")
    }
}

fn set_once(field: &mut Option<String>, value: String, name: &str) -> Result<(), String> {
    if *field.get_or_insert_with(|| value.clone()) != value {
        return Err(format!("{name} conflicts with another part of the Git URL"));
    }
    Ok(())
}

fn is_commit(text: &str) -> bool {
    (4..=64).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_hexdigit())
}

/// Refuses what `git fetch` would take for an option, a pattern or a refspec with a destination.
fn reference(text: &str) -> Result<&str, String> {
    let is_special = |c: char| c.is_control() || " ~^:?*[\\".contains(c);
    if text.is_empty() || text.starts_with(['-', '+']) || text.contains(is_special) {
        return Err(format!("{text:?} is not a Git branch, tag or commit"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_into_their_parts() {
        for (text, expected) in [
            ("https://h/a.git", "https://h/a.git   "),
            ("https://u:p@h/a.git#v1:d/e", "https://h/a.git u:p v1 d/e"),
            ("git://h/a#:d", "git://h/a   d"),
            ("git@h:a/b#pull/1/head", "git@h:a/b  pull/1/head "),
            (
                "ssh://me@h/a?tag=v%2B1&subdir=d",
                "ssh://me@h/a  refs/tags/v+1 d",
            ),
        ] {
            let it = Repository::parse(text).unwrap().unwrap();
            let parts = [Some(it.url), it.login, it.reference, it.directory];
            assert_eq!(parts.map(Option::unwrap_or_default).join(" "), expected);
        }
        assert!(Repository::parse("https://u:p@h.helper=x/a.git").is_err());
        for text in [
            "a.git",
            "git@a",
            "https://h/a.tar",
            "file:///a.git",
            "ext::a://b.git",
            "--a=git://h/a",
        ] {
            assert_eq!(Repository::parse(text), Ok(None), "{text}");
        }
    }

    #[test]
    fn no_part_can_be_an_option_or_a_refspec() {
        for (text, reason) in [
            ("git://h/a#--upload-pack=x", "not a Git branch"),
            ("git://h/a?ref=a:b", "not a Git branch"),
            ("git://h/a#+a", "not a Git branch"),
            ("git://h/a?branch=*", "not a Git branch"),
            ("ssh://-oa/b", "host"),
            ("git@-oa:b", "host"),
            ("git://h/a?ref=a#b", "conflicts"),
            ("git://h/a?submodules=no", "true or false"),
        ] {
            let error = Repository::parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
