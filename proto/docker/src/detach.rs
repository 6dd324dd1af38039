//! The key sequence that detaches a client from a terminal. Pure.

/// Docker's default sequence.
pub const DEFAULT: &str = "ctrl-p,ctrl-q";

/// Returns the bytes that a terminal sends for a sequence such as `ctrl-p,ctrl-q`; none for an empty text.
///
/// # Errors
/// Fails if a key is invalid.
pub fn keys(text: &str) -> Result<Vec<u8>, String> {
    let key = |word: &str| -> Option<u8> {
        let mut bytes = word.trim_prefix("ctrl-").bytes();
        let (byte, rest) = (bytes.next()?, bytes.next());
        match (word.starts_with("ctrl-"), byte, rest) {
            (false, b'!'..=b'~', None) => Some(byte),
            (true, b'a'..=b'z' | b'@'..=b'_', None) => Some(byte & 0x1f),
            _ => None,
        }
    };
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let all: Option<Vec<u8>> = text.split(',').map(key).collect();
    all.ok_or_else(|| format!("\"{text}\" is not a key sequence such as ctrl-p,ctrl-q or a,b"))
}

/// Detects the detach key sequence in the input.
#[derive(Clone, Debug, Default)]
pub struct Matcher {
    keys: Vec<u8>,
    /// The number of keys matched so far and held back.
    matched: usize,
}

impl Matcher {
    /// With no keys, it never detects anything.
    pub fn new(keys: Vec<u8>) -> Self {
        Self { keys, matched: 0 }
    }

    /// Returns the bytes to forward, and whether the sequence is complete.
    pub fn pass(&mut self, typed: &[u8]) -> (Vec<u8>, bool) {
        if self.keys.is_empty() {
            return (typed.to_vec(), false);
        }
        let mut passed = Vec::with_capacity(typed.len());
        for byte in typed {
            if self.keys.get(self.matched) == Some(byte) {
                self.matched += 1;
                if self.matched == self.keys.len() {
                    return (passed, true);
                }
                continue;
            }
            passed.extend(self.keys.get(..self.matched).unwrap_or_default());
            self.matched = usize::from(self.keys.first() == Some(byte));
            if self.matched == 0 {
                passed.push(*byte);
            }
        }
        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detach_keys_are_found_across_reads() {
        let mut keys = Matcher::new(vec![16, 17]);
        assert_eq!(keys.pass(b"ls\n"), (b"ls\n".to_vec(), false));
        assert_eq!(keys.pass(&[16]), (Vec::new(), false));
        assert_eq!(keys.pass(b"x"), (vec![16, b'x'], false));
        assert_eq!(keys.pass(&[16, 16]), (vec![16], false));
        assert_eq!(keys.pass(&[17, b'y']), (Vec::new(), true));
        let mut none = Matcher::new(Vec::new());
        assert_eq!(none.pass(&[16, 17]), (vec![16, 17], false));
    }
}
