//! Reads the value of `COPY --chmod`: an octal mode, or a symbolic one as in chmod(1). Pure.

use std::str::FromStr;

const OPERATORS: [char; 3] = ['+', '-', '='];

/// A change of a file's mode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Chmod {
    Octal(u32),
    Symbolic(Vec<Operation>),
}

/// One part of a symbolic mode, such as `go-w`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The bits that it may change.
    mask: u32,
    operator: char,
    letters: String,
}

impl FromStr for Chmod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(mode) = super::mount::mode(text) {
            return Ok(Self::Octal(mode));
        }
        let clauses: Option<Vec<Vec<Operation>>> = text.split(',').map(clause).collect();
        let invalid = || format!("\"{text}\" is not a mode such as 755 or u+x,go-w");
        Ok(Self::Symbolic(clauses.ok_or_else(invalid)?.concat()))
    }
}

fn clause(text: &str) -> Option<Vec<Operation>> {
    let (classes, rest) = text.split_at(text.find(OPERATORS)?);
    let classes = if classes.is_empty() { "a" } else { classes };
    let mask = classes.chars().try_fold(0, |mask, class| match class {
        'u' => Some(mask | 0o4700),
        'g' => Some(mask | 0o2070),
        'o' => Some(mask | 0o1007),
        'a' => Some(0o7777),
        _ => None,
    })?;
    let operators = rest.chars().filter(|it| OPERATORS.contains(it));
    let parts = operators.zip(rest.split(OPERATORS).skip(1));
    let operations = parts.map(|(operator, letters)| {
        bits(letters, 0, false)?;
        Some(Operation {
            mask,
            operator,
            letters: letters.to_owned(),
        })
    });
    operations.collect()
}

/// Returns what the letters mean for all three classes of a file that has `mode`.
fn bits(letters: &str, mode: u32, is_directory: bool) -> Option<u32> {
    letters.chars().try_fold(0, |bits, letter| {
        let more = match letter {
            'r' => 0o444,
            'w' => 0o222,
            'X' if !is_directory && mode & 0o111 == 0 => 0,
            'x' | 'X' => 0o111,
            's' => 0o6000,
            't' => 0o1000,
            'u' => ((mode >> 6) & 7) * 0o111,
            'g' => ((mode >> 3) & 7) * 0o111,
            'o' => (mode & 7) * 0o111,
            _ => return None,
        };
        Some(bits | more)
    })
}

impl Chmod {
    /// Returns the new mode of a file.
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        let change = |mode: u32, it: &Operation| {
            let bits = bits(&it.letters, mode, is_directory).unwrap_or(0) & it.mask;
            match it.operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => (mode & !it.mask) | bits,
            }
        };
        match self {
            Self::Octal(new) => *new,
            Self::Symbolic(operations) => operations.iter().fold(mode, change),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_change_as_with_chmod() {
        for (text, mode, is_directory, expected) in [
            ("0640", 0o755, false, 0o640),
            ("+x", 0o644, false, 0o755),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u=rwX,go=rX", 0o600, true, 0o755),
            ("a+X", 0o700, false, 0o711),
            ("g=u,o=", 0o644, false, 0o660),
            ("u+s-w,+t", 0o755, false, 0o5555),
        ] {
            let chmod: Chmod = text.parse().unwrap();
            assert_eq!(chmod.apply(mode, is_directory), expected, "{text}");
        }
        for text in ["888", "17777", "x", "u+q", "z+x", "u+x,"] {
            assert!(text.parse::<Chmod>().is_err(), "{text}");
        }
    }
}
