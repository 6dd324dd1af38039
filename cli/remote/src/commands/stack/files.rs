//! Reads Compose files from this machine.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use parking_lot::Mutex;
use skep_deploy::stack::{
    DesiredStack, Preview, Project, ProjectEnv, Request, ServiceBuild, convert, load_builds,
    load_preview,
};
use skep_proto::limits::STACK_FILE;

use super::args::FileArgs;
use crate::output;
use skep_fs::input;

fn project_env() -> anyhow::Result<ProjectEnv<'static>> {
    // Skip variables that are not UTF-8: a Compose file cannot contain them.
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    Ok(ProjectEnv {
        read: &read_file,
        variables: variables.collect(),
        directory: std::env::current_dir().context("cannot determine the working directory")?,
    })
}

/// What pipes have given. A project may be loaded twice, and they can be read only once.
static PIPED: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let is_stdin = path.file_name().is_some_and(|name| name == "-");
    if !is_stdin && path.is_file() {
        return input::file(path, STACK_FILE);
    }

    let mut piped = PIPED.lock();
    if let Some(bytes) = piped.get(path) {
        return Ok(bytes.clone());
    }
    let bytes = if is_stdin {
        input::read(io::stdin().lock(), STACK_FILE)?
    } else {
        input::file(path, STACK_FILE)?
    };
    piped.insert(path.to_owned(), bytes.clone());
    Ok(bytes)
}

/// Loads the project from the Compose files. With `builds`, also returns the builds of its services.
pub(crate) fn read_for(
    args: &FileArgs,
    stack: Option<&str>,
    builds: bool,
) -> anyhow::Result<(Project, Vec<ServiceBuild>)> {
    let request = request(args, stack);
    if builds {
        return Ok(load_builds(&request, &project_env()?)?);
    }
    Ok((Project::load(&request, &project_env()?)?, Vec::new()))
}

/// Returns the project with its `build` sections, if it is valid and has any.
pub(crate) fn buildable(args: &FileArgs, stack: Option<&str>) -> Option<Preview> {
    let preview = load_preview(&request(args, stack), &project_env().ok()?).ok()?;
    (!preview.built.is_empty()).then_some(preview)
}

/// Loads the project for a command that builds nothing, and prints its warnings.
pub(crate) fn preview(args: &FileArgs, stack: Option<&str>) -> anyhow::Result<Preview> {
    let preview = load_preview(&request(args, stack), &project_env()?)?;
    warn(&preview.project.warnings);
    Ok(preview)
}

/// Merges the Compose files into one that keeps their variables, and prints the warnings.
pub(crate) fn uninterpolated(args: &FileArgs) -> anyhow::Result<String> {
    let (text, warnings) = Project::merge_uninterpolated(&request(args, None), &project_env()?)?;
    warn(&warnings);
    Ok(text)
}

/// Reports that neither the command line nor the project names the stack.
pub(crate) fn unnamed() -> ExitCode {
    output::notice(
        "Error: the stack has no name; give STACK on the command line, add name: to the Compose file, or set \
         COMPOSE_PROJECT_NAME",
    );
    ExitCode::from(crate::USAGE_ERROR)
}

fn request(args: &FileArgs, stack: Option<&str>) -> Request {
    Request {
        stack: stack.map(str::to_owned),
        files: args.files.clone(),
        env_files: args.env_files.clone(),
        profiles: args.profiles.iter().cloned().collect(),
    }
}

pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        output::notice(&format!("Warning: {warning}"));
    }
}

/// Converts the project into the desired state of stack `stack`, and prints the warnings about its values.
pub(crate) fn wanted(stack: &str, project: &Project) -> anyhow::Result<DesiredStack> {
    let desired = convert(stack, project, &project_env()?)?;
    warn(&desired.warnings);
    Ok(desired)
}
