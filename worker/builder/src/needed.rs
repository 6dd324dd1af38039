//! Finds the part of a build context that a Dockerfile reads, so that the client sends no more. In doubt, that is all of it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::dockerfile::{self, Instruction, Kind, Source};
use crate::pattern::{self, Star, WILDCARDS};
use crate::text;

/// The characters that the expansion of a word may change.
const EXPANDED: [char; 5] = ['$', '"', '\'', '\\', '`'];

/// Paths of a context, which stand for what is below and above them too.
#[derive(Debug)]
pub struct Needed(BTreeSet<PathBuf>);

impl Needed {
    /// Returns what the steps of all stages read in `directory`, or `None` if that may be everything. Blocks.
    pub fn find(dockerfile: &[u8], directory: &Path) -> Option<Self> {
        let file = dockerfile::parse(dockerfile).ok()?;
        let mut paths = BTreeSet::new();
        for step in file.stages.iter().flat_map(|stage| &stage.instructions) {
            for source in sources(step)? {
                paths.extend(matches(directory, source)?);
            }
        }
        Some(Self(paths))
    }

    pub(crate) fn has(&self, path: &Path) -> bool {
        let next = self.0.range(path.to_owned()..).next();
        next.is_some_and(|below| below.starts_with(path))
            || path.ancestors().any(|above| self.0.contains(above))
    }
}

pub(crate) fn reads_context(step: &Instruction) -> bool {
    sources(step).is_none_or(|sources| !sources.is_empty())
}

/// Returns the patterns of the files that a step takes from the context, or `None` if only the build can tell them.
fn sources(step: &Instruction) -> Option<Vec<&str>> {
    let mut found = Vec::new();
    if let Kind::Copy { sources, .. } = &step.kind
        && step.flag("from").next().is_none()
    {
        for source in sources {
            if let Source::Path(path) = source {
                found.push(path.as_str());
            }
        }
    }

    for mount in step.flag("mount") {
        let values = |name: &'static str| {
            let fields = mount.split(',').filter_map(|field| field.split_once('='));
            let named = fields.filter(move |(key, _)| key.eq_ignore_ascii_case(name));
            named.map(|(_, value)| value)
        };
        if mount.contains(EXPANDED) {
            return None;
        }
        let is_bind = values("type").next_back().is_none_or(|kind| kind == "bind");
        if is_bind && values("from").next_back().is_none_or(str::is_empty) {
            found.push(values("source").chain(values("src")).next_back()?);
        }
    }
    (!found.iter().any(|source| source.contains(EXPANDED))).then_some(found)
}

/// Returns the paths that a pattern names. Returns `None` if it leads through a link, which may point anywhere.
fn matches(directory: &Path, source: &str) -> Option<Vec<PathBuf>> {
    let (clean, _) = text::clean(source);
    if clean.is_empty() || source.contains("..") || source.contains("**") {
        return None;
    }

    let mut paths = vec![PathBuf::new()];
    for name in clean.split('/') {
        let compile = || pattern::compile("^", name, Star::Name, "$");
        let regex = name.contains(WILDCARDS).then(compile).transpose().ok()?;
        for parent in std::mem::take(&mut paths) {
            if let Some(regex) = &regex
                && directory.join(&parent).is_dir()
            {
                for entry in fs::read_dir(directory.join(&parent)).ok()? {
                    let found = entry.ok()?.file_name();
                    if regex.is_match(&found.to_string_lossy()) {
                        paths.push(parent.join(found));
                    }
                }
            }
            // A name such as `[id].js` does not match itself.
            paths.push(parent.join(name));
        }
        if paths.iter().any(|path| directory.join(path).is_symlink()) {
            return None;
        }
    }
    Some(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_step_names_is_needed() {
        let root = tempfile::tempdir().unwrap();
        let files = ["a.json", "b.json", "[id].js", "src/app/x", "src/other/x"];
        for file in files.map(|file| root.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        std::os::unix::fs::symlink("src", root.path().join("link")).unwrap();

        for (steps, expected) in [
            ("RUN true\nCOPY --from=x . /", Some("")),
            ("COPY ./a.json [id].js /", Some("a.json [id].js")),
            (
                "ADD *.json /\nFROM b\nCOPY /src/app /",
                Some("a.json b.json src/app/x"),
            ),
            ("COPY s*/*/x /", Some("src/app/x src/other/x")),
            (
                "RUN --mount=src=a.json,dst=/a --mount=type=cache,dst=/c x",
                Some("a.json"),
            ),
            ("RUN --mount=from=b,dst=/a x", Some("")),
            ("RUN --mount=dst=/a x", None),
            ("RUN --mount=from=$B,dst=/a x", None),
            ("COPY . /", None),
            ("COPY $FILE /", None),
            ("COPY link/app /", None),
            ("COPY l* /", None),
            ("COPY --parents src/**/x /", None),
        ] {
            let needed = Needed::find(format!("FROM a\n{steps}").as_bytes(), root.path());
            let sent = needed.map(|needed| {
                let sent = files.into_iter().filter(|file| needed.has(Path::new(file)));
                Vec::from_iter(sent).join(" ")
            });
            assert_eq!(sent.as_deref(), expected, "{steps}");
        }
    }
}
