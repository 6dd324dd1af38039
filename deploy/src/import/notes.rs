//! The notes that accompany the imported file. Pure.

/// Maximum length of a note on an omitted setting; a Docker value can be a whole document.
const MAX_NOTE_CHARS: usize = 400;

/// The notes collected during an import.
#[derive(Default)]
pub struct Notes {
    /// Steps to take before deploying the file.
    pub first: Vec<String>,
    /// Settings that were omitted.
    pub left_out: Vec<String>,
}

impl Notes {
    /// Adds a step to take before deploying. It is never truncated, because it contains commands to run.
    pub fn first(&mut self, text: impl Into<String>) {
        add(&mut self.first, text.into());
    }

    /// Adds a note on an omitted setting.
    pub fn left_out(&mut self, text: impl Into<String>) {
        let mut text: String = text.into();
        if let Some((end, _)) = text.char_indices().nth(MAX_NOTE_CHARS) {
            text.truncate(end);
            text.push('…');
        }
        add(&mut self.left_out, text);
    }

    /// Renders all notes as comments for the top of the file.
    pub fn heading(&self, stack: Option<&str>) -> String {
        let stack = stack.unwrap_or("STACK");
        let mut out = format!(
            "# Written by skep import swarm. Run it with: skep stack deploy -c FILE {stack}\n# Images are those \
             that were running, with the digests that Docker recorded.\n"
        );
        for (heading, lines) in [
            ("Before deploying", &self.first),
            ("Not imported", &self.left_out),
        ] {
            if !lines.is_empty() {
                out.push_str(&format!("#\n# {heading}:\n"));
            }
            for line in lines {
                out.push_str(&format!("# - {line}\n"));
            }
        }
        out.push('\n');
        out
    }
}

/// Adds a note unless it is a duplicate, as a single line because it also appears in a comment.
fn add(lines: &mut Vec<String>, text: String) {
    let breaks =
        |c: char| c.is_control() || matches!(c, '\u{85}' | '\u{2028}' | '\u{2029}' | '\u{feff}');
    let line = text.replace(breaks, " ");
    if !lines.contains(&line) {
        lines.push(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_omissions_are_truncated() {
        let mut notes = Notes::default();
        let command = format!(
            "skep network create --label a={} sea",
            "é".repeat(MAX_NOTE_CHARS)
        );
        notes.first(command.clone());
        notes.left_out(command.clone());
        assert_eq!(notes.first, [command]);
        assert_eq!(notes.left_out[0].chars().count(), MAX_NOTE_CHARS + 1);
        assert!(notes.left_out[0].ends_with("é…"));
    }
}
