//! Loads a project: reads its files, resolves `include` and `extends`, interpolates variables and merges. Pure.

mod complete;
mod extend;
mod include;
mod select;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

pub(in crate::stack) use complete::Contents;
use skep_proto::limits::STACK_READS;

use super::budget::Budget;
use super::canonical::{self, PathBase};
use super::input::{ProjectEnv, Request, decode, unreadable};
use super::interpolate::{Findings, PROJECT_NAME, interpolate};
use super::service_files::ServiceFiles;
use super::tags::Tags;
use super::tree::{Entry, Node, Value};
use super::variables::EnvFile;
use super::{keys, merge, parse, project, uninterpolated};
use crate::stack::desired::Blank;
use crate::stack::location::{ComposeError, SourceLocation};

/// A project, normalized to long forms.
#[derive(Clone, Debug)]
pub struct Project {
    /// The merged document.
    pub(in crate::stack) root: Node,
    /// The variables that secrets and configs take their content from.
    pub(in crate::stack) contents: Contents,
    /// The values that lack an unset variable.
    pub(in crate::stack) blanks: Vec<Blank>,
    /// Whether a value has [`PROJECT_NAME`].
    pub(in crate::stack) uses_name: bool,
    /// The stack's name: from the request, `COMPOSE_PROJECT_NAME` or the files.
    pub name: Option<String>,
    /// The Compose files that were merged, as the user named them.
    pub files: Vec<PathBuf>,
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

impl Project {
    /// Wraps a tree that was built in long form rather than loaded.
    pub(crate) fn of(root: Node) -> Self {
        Self {
            root,
            contents: Contents::default(),
            name: None,
            blanks: Vec::new(),
            uses_name: false,
            files: Vec::new(),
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
                let limit = STACK_READS.exceeded();
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, limit));
            }
            (around.read)(path)
        };
        let around = &ProjectEnv {
            read: &read,
            variables: around.variables.clone(),
            directory: around.directory.clone(),
        };
        let mut loader = Loader {
            around,
            findings: Findings::default(),
            from_dotenv: BTreeSet::new(),
            kept: if builds { &["build"] } else { &[] },
            ignored: Vec::new(),
            notes: Vec::new(),
            contents: Contents::default(),
            keeps_variables,
            depth: 0,
            budget: Budget::default(),
            file_blanks: RefCell::default(),
        };

        let mut selection = select::files(&mut loader, request)?;
        let files = loader.parse_all(&selection.files)?;
        if let [file] = &files[..]
            && file.documents.is_empty()
        {
            let at = SourceLocation::whole(&file.path.to_string_lossy());
            let message = "the file is empty; it needs services";
            return Err(ComposeError::new(&at, message));
        }
        if keeps_variables {
            let root = loader.merge(files, &selection.directory, &selection.variables)?;
            let project = Self {
                warnings: loader.warnings(),
                ..Self::of(uninterpolated::finish(root)?)
            };
            return Ok((project, None));
        }

        let name = select::name(&mut loader, request, &files, &mut selection)?;
        let root = loader.merge(files, &selection.directory, &selection.variables)?;
        let mut warnings = loader.warnings();
        let uses_name = loader.findings.used.contains(PROJECT_NAME);
        if uses_name {
            warnings.extend(name.if_used?);
        }

        let secrets = root.get("secrets").cloned();
        let profiles = select::profiles(request, &selection.variables);
        let service_files = ServiceFiles {
            around,
            variables: &selection.variables,
            budget: &loader.budget,
            blanks: &loader.file_blanks,
        };
        let project = Self {
            root: project::finish(root, &profiles, &service_files, &mut warnings)?,
            contents: loader.contents,
            blanks: [loader.findings.blanks, loader.file_blanks.take()].concat(),
            uses_name,
            name: name.stack,
            files: selection.files,
            ignored: loader.ignored,
            warnings,
        };
        Ok((project, secrets))
    }
}

/// A file as YAML.
struct ParsedFile {
    /// As the user named it.
    path: PathBuf,
    /// Those that are not empty.
    documents: Vec<Node>,
}

/// A document in long form, with the tags that it had.
struct Document {
    root: Node,
    tags: Tags,
}

/// Reads files and collects warnings about them.
struct Loader<'a> {
    around: &'a ProjectEnv<'a>,
    findings: Findings,
    /// The variables that only a `.env` which was not asked for sets.
    from_dotenv: BTreeSet<String>,
    /// Keys that are usually ignored, but not in this load.
    kept: &'static [&'static str],
    ignored: Vec<String>,
    /// Warnings about environment files and included files.
    notes: Vec<String>,
    contents: Contents,
    keeps_variables: bool,
    depth: usize,
    budget: Budget,
    /// Those in environment files; `findings` has the others.
    file_blanks: RefCell<Vec<Blank>>,
}

impl Loader<'_> {
    fn warnings(&mut self) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.notes);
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
        let optional = files.is_empty();
        let disabled = self.around.variables.get("COMPOSE_DISABLE_ENV_FILE");
        let is_disabled =
            disabled.is_some_and(|text| text == "1" || text.eq_ignore_ascii_case("true"));
        let files = if optional && !(is_disabled && self.depth == 0) {
            &default[..]
        } else {
            files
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
                service: &BTreeMap::new(),
                earlier: &found,
                budget: &self.budget,
                blanks: &self.file_blanks,
            };
            let read =
                decode(&bytes, &shown).and_then(|text| source.dotenv(&text, &mut self.notes));
            found.extend(read.map_err(|mut error| {
                // docker stack does not read it, so it may belong to another program.
                if optional && self.depth == 0 {
                    error
                        .text
                        .push_str("; to deploy without this file, pass --env-file /dev/null");
                }
                error
            })?);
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

    fn parse_all(&self, paths: &[PathBuf]) -> Result<Vec<ParsedFile>, ComposeError> {
        paths.iter().map(|path| self.parse(path)).collect()
    }

    fn parse(&self, path: &Path) -> Result<ParsedFile, ComposeError> {
        let shown = path.to_string_lossy();
        let at = SourceLocation::whole(&shown);
        let bytes = (self.around.read)(&self.around.directory.join(path))
            .map_err(|error| unreadable(&at, &shown, &error))?;
        self.budget.charge(&at, bytes.len())?;

        let mut documents = parse::parse(&shown, &decode(&bytes, &shown)?, &self.budget)?;
        documents.retain(|document| !document.is_null());
        Ok(ParsedFile {
            path: path.to_owned(),
            documents,
        })
    }

    /// Merges the files of one project in order. Each document first takes in what it includes and extends.
    fn merge(
        &mut self,
        files: Vec<ParsedFile>,
        directory: &Path,
        names: &BTreeMap<String, String>,
    ) -> Result<Node, ComposeError> {
        let mut whole = Node::map(&SourceLocation::whole(&directory.to_string_lossy()), []);
        for file in files {
            let path = self.around.directory.join(&file.path);
            for root in file.documents {
                let document = self.normalize(root, directory, names)?;
                let mut document = include::apply(self, document, directory, names)?;
                extend::apply(self, &mut document, &path, names)?;
                document.tags.remove_from(&mut whole);
                whole = merge::merge(whole, document.root);
            }
        }

        complete::defaults(&mut whole, &self.path_base(directory, names));
        if !self.keeps_variables {
            complete::variables(self, &mut whole, names)?;
        }
        Ok(whole)
    }

    /// Checks and interpolates a document, and converts it to long form.
    fn normalize(
        &mut self,
        mut root: Node,
        directory: &Path,
        names: &BTreeMap<String, String>,
    ) -> Result<Document, ComposeError> {
        self.ignored.extend(keys::check(&mut root, self.kept)?);
        if self.keeps_variables {
            uninterpolated::escape_keys(&mut root);
        }
        let tags = Tags::take(&mut root);
        if !self.keeps_variables {
            let lookup = |name: &str| names.get(name).map(String::as_str);
            interpolate(&mut root, &lookup, &mut self.findings, &self.budget)?;
        }

        let base = self.path_base(directory, names);
        canonical::charge_ports(&root, &self.budget)?;
        canonical::file(&mut root, &base)?;
        self.findings.differences.extend(base.warnings.take());
        Ok(Document { root, tags })
    }

    fn path_base(&self, directory: &Path, names: &BTreeMap<String, String>) -> PathBase {
        PathBase {
            directory: directory.to_path_buf(),
            keeps_variables: self.keeps_variables,
            home: names.get("HOME").cloned(),
            warnings: Default::default(),
        }
    }
}
