//! Translates shell patterns to regular expressions, which match in linear time. Pure.

use regex::Regex;

/// The characters that make a text a pattern.
pub const WILDCARDS: [char; 4] = ['*', '?', '[', '\\'];

/// What a star matches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Star {
    /// Part of a file name; two of them match any number of directories.
    Name,
    /// As much of any text as possible.
    Longest,
    /// As little of any text as possible.
    Shortest,
}

/// Compiles `pattern` between the regular expressions `before` and `after`.
pub fn compile(before: &str, pattern: &str, star: Star, after: &str) -> Result<Regex, String> {
    let invalid = || format!("\"{pattern}\" is not a valid pattern");
    let literal = |c: char| regex::escape(c.encode_utf8(&mut [0; 4]));
    let (mut out, mut chars) = (String::new(), pattern.chars().peekable());
    while let Some(c) = chars.next() {
        match (c, star) {
            ('*', Star::Longest) => out.push_str(".*"),
            ('*', Star::Shortest) => out.push_str(".*?"),
            ('*', Star::Name) if chars.next_if_eq(&'*').is_none() => out.push_str("[^/]*"),
            ('*', Star::Name) if chars.next_if_eq(&'/').is_some() => out.push_str("(?:.*/)?"),
            ('*', Star::Name) => out.push_str(".*"),
            ('?', Star::Name) => out.push_str("[^/]"),
            ('?', _) => out.push('.'),
            ('\\', _) => out.push_str(&literal(chars.next().unwrap_or('\\'))),
            ('[', Star::Name) => {
                out.push('[');
                out.extend(chars.next_if_eq(&'^'));
                let mut is_first = true;
                loop {
                    match chars.next().ok_or_else(invalid)? {
                        ']' if !is_first => break,
                        '-' => out.push('-'),
                        '\\' => out.push_str(&literal(chars.next().ok_or_else(invalid)?)),
                        c => out.push_str(&literal(c)),
                    }
                    is_first = false;
                }
                out.push(']');
            }
            (c, _) => out.push_str(&literal(c)),
        }
    }
    Regex::new(&format!("(?s){before}{out}{after}")).map_err(|_| invalid())
}
