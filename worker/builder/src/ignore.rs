//! The rules of a `.dockerignore` file. Pure.

use regex::Regex;

use crate::error::{BuildError, LineError};
use crate::pattern::{self, Star, WILDCARDS};
use crate::text;

/// Which paths are left out of a build context. By default none.
#[derive(Clone, Debug, Default)]
pub struct Ignore(Vec<Rule>);

#[derive(Clone, Debug)]
struct Rule {
    pattern: String,
    /// Matches the paths of the pattern and those below them. A pattern without wildcards needs none.
    regex: Option<Regex>,
    /// The line starts with `!`.
    is_exception: bool,
}

impl Rule {
    fn matches(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&self.pattern);
        match &self.regex {
            Some(regex) => regex.is_match(path),
            None => rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        }
    }
}

impl Ignore {
    /// Reads the content of the file `name`.
    ///
    /// # Errors
    /// Names the line of an invalid pattern.
    pub fn parse(name: &str, bytes: &[u8]) -> Result<Self, BuildError> {
        let text = text::decode(bytes).map_err(|error| error.in_file(name))?;
        let mut rules = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let exception = line.trim().strip_prefix('!');
            let (pattern, escapes) = text::clean(exception.unwrap_or(line).trim());
            if line.starts_with('#') || pattern.is_empty() || escapes {
                continue;
            }
            let compile = || pattern::compile("^", &pattern, Star::Name, "(?:/|$)");
            let regex = pattern.contains(WILDCARDS).then(compile).transpose();
            rules.push(Rule {
                regex: regex.map_err(|reason| LineError::new(index + 1, reason).in_file(name))?,
                pattern,
                is_exception: exception.is_some(),
            });
        }
        Ok(Self(rules))
    }

    /// Returns whether a path, relative to the context, is left out. The last rule that matches decides.
    pub(crate) fn excludes(&self, path: &str) -> bool {
        let last = self.0.iter().rfind(|rule| rule.matches(path));
        last.is_some_and(|rule| !rule.is_exception)
    }

    /// Returns whether an exception may apply to something in an excluded directory.
    pub(crate) fn has_exceptions_below(&self, directory: &str) -> bool {
        let directory = format!("{directory}/");
        self.0.iter().filter(|it| it.is_exception).any(|rule| {
            let fixed = rule.pattern.split(WILDCARDS).next().unwrap_or_default();
            fixed.starts_with(&directory) || rule.regex.is_some() && directory.starts_with(fixed)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_match_as_in_docker() {
        for (rules, excluded, kept) in [
            ("a", "a a/b", "ab b/a"),
            ("/a/ \n# b\n.", "a a/b", "b"),
            ("\u{feff}a\r\nb\r\n", "a b", "c"),
            ("*.log", "x.log x.log/y", "d/x.log x.logs"),
            ("**/*.log", "x.log d/e/x.log", "d/x"),
            ("a/**", "a/b a/b/c", "a"),
            ("a/**/z", "a/z a/b/c/z", "a/bz"),
            ("t?[0-9]\n[^a]x", "ta1 bx", "taa t/1 ax"),
            ("*\n!src\nsrc/tmp", "x src/tmp/y", "src src/y"),
            ("*.md\n! README.md", "a.md", "README.md"),
            ("a\\*\nc+(d)", "a* c+(d)", "ab ccd"),
        ] {
            let ignore = Ignore::parse("f", rules.as_bytes()).unwrap();
            for (paths, expected) in [(excluded, true), (kept, false)] {
                for path in paths.split(' ') {
                    assert_eq!(ignore.excludes(path), expected, "{rules:?}: {path}");
                }
            }
        }
        let error = Ignore::parse("f", b"a\n[b").unwrap_err();
        assert_eq!(error.to_string(), "f:2: \"[b\" is not a valid pattern");
    }

    #[test]
    fn an_excluded_directory_is_entered_only_for_an_exception() {
        let ignore = Ignore::parse("f", b"*\n!a/b/c\n!d/*/e").unwrap();
        let entered = ["a", "a/b", "a/x", "d/x", "x"].map(|it| ignore.has_exceptions_below(it));
        assert_eq!(entered, [true, true, false, true, false]);
    }
}
