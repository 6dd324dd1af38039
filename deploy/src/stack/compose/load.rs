//! Loads a project: reads its files, resolves `include` and `extends`, interpolates variables and merges. Pure.

mod extend;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use skep_proto::limits::{INCLUDE_DEPTH, STACK_READS};

use super::budget::Budget;
use super::canonical::{self, PathBase};
use super::input::{ProjectEnv, Request, decode, unreadable};
use super::interpolate::{Findings, interpolate};
use super::tree::{Entry, Map, Node, Value};
use super::variables::EnvFile;
use super::{keys, merge, parse, project, uninterpolated};
use crate::stack::location::{ComposeError, SourceLocation};

/// The files to look for if none is given; the first that exists is used.
const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
];

/// A project, normalized to long forms.
#[derive(Clone, Debug)]
pub struct Project {
    /// The merged document.
    pub(in crate::stack) root: Node,
    /// The environment plus `.env`; secrets and configs may take their content from it.
    pub(in crate::stack) variables: Variables,
    /// The paths of the keys that were ignored.
    ignored: Vec<String>,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

impl Project {
    /// Returns the keys of the services whose `build` section was ignored.
    pub fn unbuilt_services(&self) -> impl Iterator<Item = &str> {
        self.ignored
            .iter()
            .filter_map(|path| path.strip_prefix("services.")?.strip_suffix(".build"))
    }

    /// Sets a key of the top-level `x-skep`, for a flag that stands for it.
    pub fn set_option(&mut self, option: &skep_proto::option::ServiceOption, value: &str) {
        let at = SourceLocation::whole(&format!("--{}", option.flag));
        let Value::Map(root) = &mut self.root.value else {
            return;
        };
        let mut keys = root
            .get("x-skep")
            .and_then(|entry| entry.node.as_map())
            .cloned()
            .unwrap_or_default();
        keys.insert(option.key.to_owned(), Entry::new(Node::text(&at, value)));
        root.insert(
            "x-skep".to_owned(),
            Entry::new(Node::new(&at, Value::Map(keys))),
        );
    }
}

/// Variables by name. Their values may be secrets and are never shown.
#[derive(Clone, Default)]
pub(in crate::stack) struct Variables(pub(in crate::stack) BTreeMap<String, String>);

impl std::fmt::Debug for Variables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Project {
    /// Wraps a tree that was built in long form rather than loaded.
    pub(crate) fn of(root: Node) -> Self {
        Self {
            root,
            variables: Variables::default(),
            ignored: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Loads the files of `request`.
    ///
    /// # Errors
    /// Fails with the first error and its location.
    pub fn load(request: &Request, around: &ProjectEnv<'_>) -> Result<Self, ComposeError> {
        Ok(Self::read(request, around, false)?.0)
    }

    /// Merges the files of `request` into one that keeps their variables. Returns its text and the warnings.
    ///
    /// # Errors
    /// Fails with the first error and its location.
    pub fn merge_uninterpolated(
        request: &Request,
        around: &ProjectEnv<'_>,
    ) -> Result<(String, Vec<String>), ComposeError> {
        let (project, _) = Self::read_as(request, around, true, true)?;
        // The writer escapes each dollar sign, and these values were never unescaped.
        Ok((project.canonical().replace("$$", "$"), project.warnings))
    }

    /// With `builds`, the `build` sections stay. Also returns all defined secrets, even those that no service uses.
    pub(in crate::stack) fn read(
        request: &Request,
        around: &ProjectEnv<'_>,
        builds: bool,
    ) -> Result<(Self, Option<Node>), ComposeError> {
        Self::read_as(request, around, builds, false)
    }

    fn read_as(
        request: &Request,
        around: &ProjectEnv<'_>,
        builds: bool,
        keeps_variables: bool,
    ) -> Result<(Self, Option<Node>), ComposeError> {
        let reads = Cell::new(0);
        let read = |path: &Path| {
            if reads.replace(reads.get() + 1) >= STACK_READS.max {
                return Err(io::Error::new(
                    io::ErrorKind::FileTooLarge,
                    STACK_READS.exceeded(),
                ));
            }
            (around.read)(path)
        };
        let around = &ProjectEnv {
            read: &read,
            variables: around.variables.clone(),
            directory: around.directory.clone(),
        };
        let files = named_or_found(request, around)?;
        let first = files.first().cloned().unwrap_or_default();
        let directory = canonical::directory_of(&around.directory.join(&first));
        let mut loader = Loader {
            around,
            findings: Findings::default(),
            from_dotenv: BTreeSet::new(),
            kept: if builds { &["build"] } else { &[] },
            ignored: Vec::new(),
            lost: Vec::new(),
            keeps_variables,
            depth: 0,
            budget: Budget::default(),
        };
        let env_files = request.env_files.iter();
        let env_files: Vec<PathBuf> = env_files.map(|file| around.directory.join(file)).collect();
        let names = loader.variables(&directory, &env_files, &around.variables)?;
        let root = loader.files(&files, &directory, &names)?;
        if keeps_variables {
            let project = Self {
                warnings: loader.warnings(),
                ..Self::of(uninterpolated::finish(root)?)
            };
            return Ok((project, None));
        }
        loader.findings.used.extend(project::bare_names(&root));
        let mut warnings = loader.warnings();
        let secrets = root.get("secrets").cloned();
        let root = project::finish(root, request, around, &names, &mut warnings, &loader.budget)?;
        let variables = Variables(names);
        let project = Self {
            root,
            variables,
            ignored: loader.ignored,
            warnings,
        };
        Ok((project, secrets))
    }
}

fn named_or_found(
    request: &Request,
    around: &ProjectEnv<'_>,
) -> Result<Vec<PathBuf>, ComposeError> {
    if !request.files.is_empty() {
        return Ok(request.files.clone());
    }
    // One that is too large is not passed over for the next.
    let found =
        DEFAULT_FILES
            .iter()
            .find(|name| match (around.read)(&around.directory.join(name)) {
                Ok(_) => true,
                Err(error) => error.kind() == io::ErrorKind::FileTooLarge,
            });
    found.map(|name| vec![PathBuf::from(name)]).ok_or_else(|| {
        let place = SourceLocation::whole(&around.directory.to_string_lossy());
        let names = DEFAULT_FILES.join(", ");
        ComposeError::new(
            &place,
            format!("there is none of the default compose files ({names}); specify a file with -c"),
        )
    })
}

/// Reads files and collects warnings about them.
pub(super) struct Loader<'a> {
    pub(super) around: &'a ProjectEnv<'a>,
    findings: Findings,
    /// The variables that only a `.env` which was not asked for sets.
    from_dotenv: BTreeSet<String>,
    /// Keys that are usually ignored, but not in this load.
    kept: &'static [&'static str],
    ignored: Vec<String>,
    /// Warnings about environment files.
    lost: Vec<String>,
    keeps_variables: bool,
    depth: usize,
    pub(super) budget: Budget,
}

impl Loader<'_> {
    fn warnings(&mut self) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.lost);
        self.ignored.sort();
        self.ignored.dedup();
        if !self.ignored.is_empty() {
            warnings.push(format!(
                "these keys do not apply to a cluster and are ignored: {}",
                self.ignored.join(", ")
            ));
        }
        let used = self.from_dotenv.intersection(&self.findings.used);
        let used: Vec<&str> = used.map(String::as_str).collect();
        if !used.is_empty() {
            warnings.push(format!(
                "these variables come from .env, which docker stack does not read: {}; pass --env-file .env to confirm",
                used.join(", ")
            ));
        }
        warnings.extend(std::mem::take(&mut self.findings.differences));
        for name in &self.findings.missing {
            warnings.push(format!(
                "variable {name} is not set; defaulting to an empty string"
            ));
        }
        warnings
    }

    /// Reads the variables of `files`, or of `.env` in `directory`. Those in `known` take precedence.
    fn variables(
        &mut self,
        directory: &Path,
        files: &[PathBuf],
        known: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, ComposeError> {
        let default = [directory.join(".env")];
        let (files, optional) = if files.is_empty() {
            (&default[..], true)
        } else {
            (files, false)
        };
        let mut found = BTreeMap::new();
        for file in files {
            let shown = file.to_string_lossy();
            let bytes = match (self.around.read)(file) {
                Ok(bytes) => bytes,
                // Python users often name a virtual environment `.env`.
                Err(error)
                    if optional
                        && matches!(
                            error.kind(),
                            io::ErrorKind::NotFound | io::ErrorKind::IsADirectory
                        ) =>
                {
                    continue;
                }
                Err(error) => {
                    return Err(unreadable(&SourceLocation::whole(&shown), &shown, &error));
                }
            };
            let source = EnvFile {
                file: &shown,
                known,
                earlier: &found,
                budget: &self.budget,
            };
            let read = source.dotenv(&decode(&bytes, &shown)?, &mut self.lost)?;
            found.extend(read);
        }
        if optional && self.depth == 0 {
            let own = found.keys().filter(|name| !known.contains_key(*name));
            self.from_dotenv.extend(own.cloned());
        }
        let copied = known.iter().map(|(name, value)| name.len() + value.len());
        self.budget.charge(
            &SourceLocation::whole(&directory.to_string_lossy()),
            copied.sum(),
        )?;
        found.extend(known.clone());
        Ok(found)
    }

    /// Merges files in order, and adds what they include.
    fn files(
        &mut self,
        files: &[PathBuf],
        directory: &Path,
        names: &BTreeMap<String, String>,
    ) -> Result<Node, ComposeError> {
        let mut whole: Option<Node> = None;
        for file in files {
            let path = self.around.directory.join(file);
            for document in self.documents(&path, file, directory, names)? {
                let document = extend::apply(self, document, &path, names)?;
                whole = Some(match whole {
                    None => document,
                    Some(before) => merge::merge(before, document),
                });
            }
        }
        let mut whole = whole.unwrap_or_else(|| {
            Node::new(&SourceLocation::whole("nothing"), Value::Map(Map::new()))
        });
        self.include(&mut whole, directory, names)?;
        Ok(whole)
    }

    /// Loads the documents of one file, in long form.
    pub(super) fn documents(
        &mut self,
        path: &Path,
        shown: &Path,
        directory: &Path,
        names: &BTreeMap<String, String>,
    ) -> Result<Vec<Node>, ComposeError> {
        let shown = shown.to_string_lossy();
        let bytes = (self.around.read)(path)
            .map_err(|error| unreadable(&SourceLocation::whole(&shown), &shown, &error))?;
        self.budget
            .charge(&SourceLocation::whole(&shown), bytes.len())?;
        let mut documents = parse::parse(&shown, &decode(&bytes, &shown)?, &self.budget)?;
        documents.retain(|document| !document.is_null());
        if documents.is_empty() {
            return Err(ComposeError::new(
                &SourceLocation::whole(&shown),
                "the file is empty; it needs services",
            ));
        }
        let base = PathBase {
            directory: directory.to_path_buf(),
            keeps_variables: self.keeps_variables,
            home: names.get("HOME").cloned(),
            warnings: Default::default(),
        };
        for document in &mut documents {
            self.ignored.extend(keys::check(document, self.kept)?);
            let lookup = |name: &str| names.get(name).map(String::as_str);
            if self.keeps_variables {
                uninterpolated::escape_keys(document);
            } else {
                interpolate(document, &lookup, &mut self.findings, &self.budget)?;
            }
            canonical::charge_ports(document, &self.budget)?;
            canonical::file(document, &base)?;
        }
        self.findings.differences.extend(base.warnings.take());
        Ok(documents)
    }

    /// Loads the files listed in `include`. Their definitions must not conflict with those of the including file.
    fn include(
        &mut self,
        whole: &mut Node,
        directory: &Path,
        names: &BTreeMap<String, String>,
    ) -> Result<(), ComposeError> {
        let Value::Map(map) = &mut whole.value else {
            return Ok(());
        };
        let Some(entry) = map.remove("include") else {
            return Ok(());
        };
        let items = match entry.node.value {
            Value::List(list) => list,
            Value::Null => Vec::new(),
            _ => return Err(entry.node.unlike("include", "a list of files")),
        };
        self.depth += 1;
        if self.depth > INCLUDE_DEPTH.max {
            return Err(ComposeError::new(
                &entry.at,
                format!(
                    "include: files are nested more than {INCLUDE_DEPTH} deep; is there a cycle?"
                ),
            ));
        }
        for item in items {
            let included = Included::read(&item, directory)?;
            let known = self.variables(&included.directory, &included.env_files, names)?;
            let node = self.files(&included.files, &included.directory, &known)?;
            take(map, node)?;
        }
        self.depth -= 1;
        Ok(())
    }
}

struct Included {
    files: Vec<PathBuf>,
    directory: PathBuf,
    env_files: Vec<PathBuf>,
}

impl Included {
    fn read(item: &Node, directory: &Path) -> Result<Self, ComposeError> {
        let paths = |node: Option<&Node>| -> Result<Vec<PathBuf>, ComposeError> {
            let Some(node) = node else {
                return Ok(Vec::new());
            };
            let one = std::slice::from_ref(node);
            let list = node.as_list().unwrap_or(one).iter();
            list.map(|node| match node.as_text() {
                Some(text) => Ok(directory.join(text)),
                None => Err(node.unlike("include", "a file")),
            })
            .collect()
        };
        let files = match &item.value {
            Value::Text { .. } => paths(Some(item))?,
            _ => paths(item.get("path"))?,
        };
        let Some(first) = files.first() else {
            return Err(item.unlike("include", "a file, or a map with path"));
        };
        let own = canonical::directory_of(first);
        let named = paths(item.get("project_directory"))?.into_iter().next();
        Ok(Self {
            directory: named.unwrap_or(own),
            env_files: paths(item.get("env_file"))?,
            files,
        })
    }
}

/// Adds the definitions of an included file.
fn take(map: &mut Map, included: Node) -> Result<(), ComposeError> {
    let Value::Map(sections) = included.value else {
        return Ok(());
    };
    for (section, entry) in sections {
        let Value::Map(named) = entry.node.value.clone() else {
            map.entry(section).or_insert(entry);
            continue;
        };
        let here = map.entry(section.clone()).or_insert_with(|| {
            let empty = Node::new(&entry.node.at, Value::Map(Map::new()));
            super::tree::Entry::new(empty)
        });
        if here.node.is_null() {
            here.node.value = Value::Map(Map::new());
        }
        let Value::Map(here) = &mut here.node.value else {
            continue;
        };
        for (name, entry) in named {
            if let Some(before) = here.get(&name)
                && !same(&before.node, &entry.node)
            {
                return Err(ComposeError::new(
                    &before.at,
                    format!(
                        "{section}.{name}: an included file defines it too, at {}; rename one",
                        entry.at
                    ),
                ));
            }
            here.insert(name, entry);
        }
    }
    Ok(())
}

/// Returns whether two nodes are equal, ignoring their source locations.
fn same(one: &Node, other: &Node) -> bool {
    match (&one.value, &other.value) {
        (Value::Map(one), Value::Map(other)) => {
            let keys = one.keys().eq(other.keys());
            keys && one
                .values()
                .zip(other.values())
                .all(|(one, other)| same(&one.node, &other.node))
        }
        (Value::List(one), Value::List(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| same(one, other))
        }
        (Value::Text { text: one, .. }, Value::Text { text: other, .. }) => one == other,
        (one, other) => one == other,
    }
}
