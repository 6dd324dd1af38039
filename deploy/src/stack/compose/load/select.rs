//! Chooses a project's files, variables, profiles and name: by the request, else by Compose's variables. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::{Loader, ParsedFile};
use crate::stack::compose::canonical::directory_of;
use crate::stack::compose::input::{ProjectEnv, Request};
use crate::stack::compose::interpolate::{PROJECT_NAME, substitute};
use crate::stack::compose::tree::Node;
use crate::stack::location::{ComposeError, SourceLocation};

/// The files to look for if none is given; the first that exists is used.
const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// What a project is read from.
pub struct Selection {
    /// The Compose files, as the user named them.
    pub files: Vec<PathBuf>,
    /// The project directory.
    pub directory: PathBuf,
    /// The caller's variables, and those of the environment files.
    pub variables: BTreeMap<String, String>,
}

/// Chooses the files, and reads the variables.
pub fn files(loader: &mut Loader<'_>, request: &Request) -> Result<Selection, ComposeError> {
    let around = loader.around;
    let mut env_files = request.env_files.clone();
    if env_files.is_empty() {
        env_files.extend(list(&around.variables, "COMPOSE_ENV_FILES", ",").map(PathBuf::from));
    }
    let env_files = Vec::from_iter(env_files.iter().map(|file| around.directory.join(file)));
    let directory_of = |files: &[PathBuf]| match files.first() {
        Some(first) => directory_of(&around.directory.join(first)),
        None => around.directory.clone(),
    };

    let mut files = request.files.clone();
    let start = directory_of(&files);
    let mut variables = loader.variables(&start, &env_files, &around.variables)?;
    if files.is_empty() {
        let separator = value(&variables, "COMPOSE_PATH_SEPARATOR").unwrap_or(":");
        files.extend(list(&variables, "COMPOSE_FILE", separator).map(PathBuf::from));
    }
    if files.is_empty() {
        files.push(default_file(around, &mut loader.notes)?);
    }

    // `COMPOSE_FILE` may name a project elsewhere, whose `.env` adds to the one that named it.
    let directory = directory_of(&files);
    if env_files.is_empty() && directory != start {
        variables = loader.variables(&directory, &[], &variables)?;
    }
    Ok(Selection {
        files,
        directory,
        variables,
    })
}

/// Returns the enabled profiles.
pub fn profiles(request: &Request, variables: &BTreeMap<String, String>) -> BTreeSet<String> {
    if !request.profiles.is_empty() {
        return request.profiles.clone();
    }
    list(variables, "COMPOSE_PROFILES", ",")
        .map(str::to_owned)
        .collect()
}

/// The name of a stack.
pub struct Name {
    /// `None` if nothing names it. A directory's name is no default: a deploy from the wrong one would create a second stack.
    pub stack: Option<String>,
    /// The warning or the error that applies if the files use [`PROJECT_NAME`].
    pub if_used: Result<Option<String>, ComposeError>,
}

/// Chooses the stack's name, and sets [`PROJECT_NAME`].
pub fn name(
    loader: &mut Loader<'_>,
    request: &Request,
    files: &[ParsedFile],
    selection: &mut Selection,
) -> Result<Name, ComposeError> {
    let set = value(&selection.variables, PROJECT_NAME).map(str::to_owned);
    let documents = files.iter().flat_map(|file| &file.documents);
    let mut names = documents.filter_map(|document| document.get("name"));
    let written = names.rfind(|name| name.as_text().is_some_and(|text| !text.is_empty()));
    let mut stack = request.stack.clone().or(set.clone());
    if let (None, Some(written)) = (&stack, written) {
        stack = interpolated(loader, written, &selection.variables)?;
    }
    loader.findings.is_name_implied = set.is_none() && written.is_none();

    let is_exported = value(&loader.around.variables, PROJECT_NAME).is_some();
    let (variable, if_used) = match (&stack, set) {
        (Some(stack), Some(set)) if *stack != set && is_exported => {
            let warning = format!(
                "{PROJECT_NAME} is \"{set}\" from your environment, as in docker stack; unset it to get the stack's name"
            );
            (set, Ok(Some(warning)))
        }
        (Some(stack), Some(set)) if *stack != set => {
            // Either value may be in the path or the volume name of data that exists.
            let conflict = format!(
                "{PROJECT_NAME} is \"{set}\" in the env file, but the stack's name is \"{stack}\"; export it to keep \"{set}\", \
                 or remove it from the env file to get \"{stack}\""
            );
            let first = files.first().map(|file| file.path.to_string_lossy());
            let at = SourceLocation::whole(&first.unwrap_or_default());
            (set, Err(ComposeError::new(&at, conflict)))
        }
        (Some(stack), _) => (stack.clone(), Ok(None)),
        (None, _) => {
            let shown = directory_name(&selection.directory);
            let warning = format!(
                "{PROJECT_NAME} is shown as \"{shown}\", the directory's name; a deploy uses the stack's name"
            );
            (shown, Ok(Some(warning)))
        }
    };
    selection.variables.insert(PROJECT_NAME.into(), variable);
    Ok(Name { stack, if_used })
}

fn interpolated(
    loader: &Loader<'_>,
    name: &Node,
    variables: &BTreeMap<String, String>,
) -> Result<Option<String>, ComposeError> {
    let lookup = |name: &str| variables.get(name).map(String::as_str);
    let text = name.as_text().unwrap_or_default();
    // The findings are made again with the rest of the file.
    let text = substitute(
        text,
        &lookup,
        &mut Default::default(),
        &loader.budget,
        &name.at,
    )?;
    Ok(Some(normalized(&text)).filter(|name| !name.is_empty()))
}

fn directory_name(directory: &Path) -> String {
    normalized(&directory.file_name().unwrap_or_default().to_string_lossy())
}

/// Reduces a name to the characters that Compose keeps.
fn normalized(name: &str) -> String {
    let mut name = name.to_ascii_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    name.trim_start_matches(['_', '-']).to_owned()
}

/// An empty variable counts as unset.
fn value<'a>(variables: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let value = variables.get(name).map(String::as_str);
    value.filter(|value| !value.is_empty())
}

fn list<'a>(
    variables: &'a BTreeMap<String, String>,
    name: &str,
    separator: &'a str,
) -> impl Iterator<Item = &'a str> {
    let items = value(variables, name).unwrap_or_default().split(separator);
    items.map(str::trim).filter(|item| !item.is_empty())
}

fn default_file(
    around: &ProjectEnv<'_>,
    warnings: &mut Vec<String>,
) -> Result<PathBuf, ComposeError> {
    // One that is too large is not passed over for the next.
    let mut existing =
        DEFAULT_FILES
            .iter()
            .filter(|name| match (around.read)(&around.directory.join(name)) {
                Ok(_) => true,
                Err(error) => error.kind() == io::ErrorKind::FileTooLarge,
            });
    let found = existing.next();
    if let Some((used, other)) = found.zip(existing.next()) {
        warnings.push(format!(
            "{used} is used, and {other} is not; name the file with -c"
        ));
    }
    found.map(PathBuf::from).ok_or_else(|| {
        let place = SourceLocation::whole(&around.directory.to_string_lossy());
        let names = DEFAULT_FILES.join(", ");
        ComposeError::new(
            &place,
            format!("there is none of the default compose files ({names}); specify a file with -c"),
        )
    })
}
