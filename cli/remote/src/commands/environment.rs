//! Reads the variables that `--env` and `--env-file` give.

use anyhow::Context;
use skep_fs::input;
use skep_proto::limits::INPUT_FILE;

use crate::args::read::container::env_file;
use crate::output;

/// Reads the `NAME=VALUE` lines of the files that `flag` names.
pub(crate) fn read_entries(
    flag: &str,
    paths: &[std::path::PathBuf],
) -> anyhow::Result<Vec<String>> {
    let mut entries = Vec::new();
    for path in paths {
        let shown = path.display();
        let text = input::text_file(path, INPUT_FILE);
        let text = text.with_context(|| format!("{flag}: cannot read {shown}"))?;
        entries.extend(env_file(&text).map_err(|reason| anyhow::anyhow!("{shown}: {reason}"))?);
        for line in lines_with_open_quote(&text) {
            output::notice(&format!(
                "Warning: {shown}: line {line} opens a quote, but its value ends with the line; {flag} takes each line literally"
            ));
        }
    }
    Ok(entries)
}

/// Returns where the author of a file may expect a value to continue on the next line.
pub(super) fn lines_with_open_quote(text: &str) -> impl Iterator<Item = usize> {
    skep_proto::env_file::literal(text).filter_map(|statement| {
        let mut chars = statement.value?.chars();
        let quote = chars.next().filter(|first| matches!(first, '"' | '\''))?;
        (!chars.as_str().contains(quote)).then_some(statement.line)
    })
}

/// As in Docker, a bare name takes its value from this environment, and is omitted if unset.
pub(crate) fn with_value(entry: String) -> Option<String> {
    if entry.contains('=') {
        return Some(entry);
    }
    let value = std::env::var(&entry).ok()?;
    Some(format!("{entry}={value}"))
}
