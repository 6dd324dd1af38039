//! Writes the file of `--report`.

use std::path::Path;

use anyhow::{Context, bail};
use skep_deploy::drill::{Report, html};

/// Validates the report file before the drill starts.
pub(crate) fn writable(file: &Path) -> anyhow::Result<()> {
    let known = file
        .extension()
        .is_some_and(|end| end == "html" || end == "json");
    if !known {
        bail!(
            "--report {}: the file name must end in .html or .json",
            file.display()
        );
    }
    std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(file)
        .map(drop)
        .with_context(|| format!("--report: cannot write {}", file.display()))
}

/// Writes the report of one drill.
pub(crate) fn write_report(file: &Path, report: &Report) -> anyhow::Result<()> {
    let json = || Ok(serde_json::to_string_pretty(report)?);
    write_text(file, json, || html(report))
}

/// Writes JSON or HTML, depending on the file extension.
pub(crate) fn write_text(
    file: &Path,
    json: impl FnOnce() -> anyhow::Result<String>,
    page: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    let text = match file.extension().is_some_and(|end| end == "json") {
        true => json()?,
        false => page(),
    };
    std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
}
