//! In-memory files and environment variables for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use skep_deploy::stack::{DesiredService, DesiredStack, Project, ProjectEnv, Request, convert};

/// Where the files of tests lie.
pub const DIRECTORY: &str = "/project";

/// Files by their path below [`DIRECTORY`], and variables.
#[derive(Default, Clone)]
pub struct Fixture {
    pub files: BTreeMap<PathBuf, Vec<u8>>,
    pub variables: BTreeMap<String, String>,
    pub profiles: BTreeSet<String>,
    pub env_files: Vec<PathBuf>,
    pub named: Vec<PathBuf>,
    pub stack: Option<String>,
}

impl Fixture {
    /// With one compose file.
    pub fn new(compose: &str) -> Self {
        let mut fixture = Self::default();
        fixture.named.push("compose.yaml".into());
        fixture.file("compose.yaml", compose)
    }

    /// With one more file.
    pub fn file(mut self, path: &str, text: impl AsRef<[u8]>) -> Self {
        self.files
            .insert(Path::new(DIRECTORY).join(path), text.as_ref().to_vec());
        self
    }

    /// With one more compose file on top.
    pub fn over(mut self, path: &str, text: &str) -> Self {
        self.named.push(path.into());
        self.file(path, text)
    }

    /// With one more variable.
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.into(), value.into());
        self
    }

    /// With one more profile.
    pub fn profile(mut self, name: &str) -> Self {
        self.profiles.insert(name.into());
        self
    }

    fn with<T>(&self, act: impl FnOnce(&ProjectEnv<'_>) -> T) -> T {
        let read = |path: &Path| {
            let is_directory = self.files.keys().any(|file| file.parent() == Some(path));
            self.files
                .get(path)
                .cloned()
                .ok_or_else(|| match is_directory {
                    true => io::ErrorKind::IsADirectory.into(),
                    false => io::ErrorKind::NotFound.into(),
                })
        };
        act(&ProjectEnv {
            read: &read,
            variables: self.variables.clone(),
            directory: DIRECTORY.into(),
        })
    }

    /// The project, or the trouble as a user reads it.
    pub fn project(&self) -> Result<Project, String> {
        let request = Request {
            stack: self.stack.clone(),
            files: self.named.clone(),
            env_files: self.env_files.clone(),
            profiles: self.profiles.clone(),
        };
        self.with(|around| Project::load(&request, around).map_err(|problem| problem.to_string()))
    }

    /// What it asks of a cluster as stack `shop`.
    pub fn wanted(&self) -> Result<DesiredStack, String> {
        let project = self.project()?;
        self.with(|around| convert("shop", &project, around).map_err(|problem| problem.to_string()))
    }

    /// All warnings, one on a line.
    pub fn warnings(&self) -> String {
        [
            self.project().unwrap().warnings,
            self.wanted().unwrap().warnings,
        ]
        .concat()
        .join("\n")
    }

    /// What `config` prints; it must be the same when it is read again.
    pub fn config(&self) -> String {
        let text = self.project().unwrap().canonical();
        let again = Self {
            files: self.files.clone(),
            ..Self::default()
        };
        let mut again = again.file("again.yaml", &text);
        again.named = vec!["again.yaml".into()];
        let second = again
            .project()
            .unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(second.canonical(), text, "config of config is the same");
        text
    }
}

/// The one service of a file in which it is called `web` and has these lines.
pub fn service(lines: &str) -> DesiredService {
    try_service(lines).unwrap()
}

/// As [`service`], or what is wrong.
pub fn try_service(lines: &str) -> Result<DesiredService, String> {
    let mut desired = Fixture::new(&web(lines)).wanted()?;
    Ok(desired.services.remove(0))
}

/// A file with the service `web`, whose lines these are. The first of them is line 4, column 5.
pub fn web(lines: &str) -> String {
    let indented: String = lines.lines().map(|line| format!("    {line}\n")).collect();
    format!("services:\n  web:\n    image: nginx\n{indented}")
}
