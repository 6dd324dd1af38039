//! The value of `--device-cgroup-rule`. Pure.

use std::fmt;
use std::str::FromStr;

/// Devices that a container may use, including those that appear later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeviceRule {
    /// `a` for all, `b` for block or `c` for character devices.
    pub kind: char,
    /// The major number; `None` is any.
    pub major: Option<u32>,
    /// The minor number; `None` is any.
    pub minor: Option<u32>,
    /// Some of `r`, `w` and `m`.
    pub access: String,
}

fn parse(text: &str) -> Option<DeviceRule> {
    let [kind, numbers, access] = *Vec::from_iter(text.split(' ')) else {
        return None;
    };
    let (major, minor) = numbers.split_once(':')?;
    let number = |text: &str| (text != "*").then(|| text.parse()).transpose().ok();
    let is_access = (1..=3).contains(&access.len()) && access.chars().all(|it| "rwm".contains(it));
    Some(DeviceRule {
        kind: kind
            .parse()
            .ok()
            .filter(|it| matches!(it, 'a' | 'b' | 'c'))?,
        major: number(major)?,
        minor: number(minor)?,
        access: is_access.then(|| access.to_owned())?,
    })
}

impl FromStr for DeviceRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text)
            .ok_or_else(|| format!("\"{text}\" is not a device rule such as \"c 188:* rwm\""))
    }
}

impl fmt::Display for DeviceRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor] =
            [self.major, self.minor].map(|it| it.map_or("*".to_owned(), |it| it.to_string()));
        write!(f, "{} {major}:{minor} {}", self.kind, self.access)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_has_the_syntax_of_the_kernel() {
        for text in ["c 188:* rwm", "b 7:0 r", "a *:* m"] {
            assert_eq!(parse(text).unwrap().to_string(), text);
        }
        for text in ["", "a", "x 1:1 r", "c 1 r", "c -1:1 r", "c 1:1 x", "c 1:1 "] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
