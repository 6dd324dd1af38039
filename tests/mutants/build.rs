//! Builds the tests of a copy of the checkout that contains all mutants. Removes the mutants that do not compile, until
//! the build succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::schema::{self, Mutant, SWITCH, Schema};

/// Test programs that need no daemon, each with its directory and the tests of it that are asked; none for all.
const PROGRAMS: [(&str, &str, &[&str]); 4] = [
    ("simulation", "tests", &[]),
    ("scenarios", "tests", &[]),
    (
        "skep_manager",
        "manager",
        &[
            "plan::",
            "state::",
            "dispatch::",
            "control::",
            "record::",
            "outside::",
        ],
    ),
    ("skep_worker", "worker", &["step::"]),
];
/// The compiler has so many stages at most, in two crates, each of which tells its errors when those before have none.
const ROUNDS: usize = 16;

/// A program of tests.
pub struct Program {
    pub path: PathBuf,
    pub directory: PathBuf,
    pub filters: &'static [&'static str],
}

/// What was built.
pub struct Built {
    pub mutants: Vec<Mutant>,
    pub programs: Vec<Program>,
}

/// Builds what is in `root`, below `path`.
pub fn all(root: &Path, path: &Path) -> anyhow::Result<Built> {
    let list = "mutants --workspace --list --json --config tests/mutants/mutants.toml";
    let listed = output(
        Command::new("cargo")
            .args(list.split(' '))
            .current_dir(root),
    )
    .context("cannot list mutants; install it with: cargo install cargo-mutants")?;
    let mut mutants: Vec<Mutant> = serde_json::from_str(&listed)?;
    schema::number(&mut mutants);
    let (files, copy) = (files(root)?, path.join("source"));
    // While only tests change, the product is not built again.
    let kept = path.join(format!("unviable-{:x}.json", product(&files, &listed)));
    let mut unviable: BTreeSet<usize> =
        serde_json::from_slice(&fs::read(&kept).unwrap_or_default()).unwrap_or_default();
    for _ in 0..ROUNDS {
        for mutant in &mut mutants {
            mutant.unviable = unviable.contains(&mutant.number);
        }
        let schemas = write(&files, &mutants, &copy)?;
        let messages = compile(&copy, "build --keep-going --test simulation")?;
        let errors = messages.iter().map(|it| &it["message"]);
        let errors: Vec<&Value> = errors.filter(|it| it["level"] == "error").collect();
        let Some(first) = errors.first() else {
            let messages = compile(
                &copy,
                "test --no-run --lib --test simulation --test scenarios",
            )?;
            let programs = programs(&messages, &copy)?;
            return Ok(Built { mutants, programs });
        };
        let refused: BTreeSet<usize> = errors
            .iter()
            .filter_map(|it| blamed(it, &schemas))
            .collect();
        ensure!(
            !refused.is_empty(),
            "{}",
            first["rendered"].as_str().unwrap_or_default()
        );
        eprintln!("{} mutants cannot be built", refused.len());
        unviable.extend(refused);
        fs::write(&kept, serde_json::to_vec(&unviable)?)?;
    }
    bail!("the compiler still refuses mutants after {ROUNDS} rounds")
}

/// Stands for all that decides whether a mutant can be built.
fn product(files: &[(String, Vec<u8>)], listed: &str) -> u64 {
    let counts = |it: &&(String, Vec<u8>)| it.0.ends_with(".rs") && !it.0.contains("tests");
    let files: Vec<_> = files.iter().filter(counts).collect();
    BuildHasherDefault::<DefaultHasher>::new().hash_one((files, listed, include_str!("schema.rs")))
}

/// Runs a command that must succeed and returns its output.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let ended = command.stderr(Stdio::inherit()).output()?;
    ensure!(ended.status.success(), "{command:?}: {}", ended.status);
    Ok(String::from_utf8(ended.stdout)?)
}

/// The checkout as it is now: it may be edited while this runs.
fn files(root: &Path) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    let list = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let names = output(Command::new("git").args(list).current_dir(root))?;
    let there = names.lines().filter(|name| root.join(name).is_file());
    there
        .map(|name| Ok((name.to_owned(), fs::read(root.join(name))?)))
        .collect()
}

/// Files that are as they were are not touched, and not built again.
fn write<'a>(
    files: &'a [(String, Vec<u8>)],
    mutants: &[Mutant],
    copy: &Path,
) -> anyhow::Result<BTreeMap<&'a str, Schema>> {
    let mut schemas = BTreeMap::new();
    for (name, bytes) in files {
        let own: Vec<&Mutant> = mutants.iter().filter(|it| it.file == *name).collect();
        let mut bytes = bytes.clone();
        if !own.is_empty() {
            let schema = schema::write(str::from_utf8(&bytes)?, &own)?;
            bytes = schema.text.clone().into_bytes();
            schemas.insert(name.as_str(), schema);
        } else if ["manager/src/lib.rs", "worker/src/lib.rs"].contains(&name.as_str()) {
            bytes = [b"#![allow(warnings)]\n", &*bytes, SWITCH.as_bytes()].concat();
        }
        let path = copy.join(name);
        if !fs::read(&path).is_ok_and(|there| there == bytes) {
            fs::create_dir_all(path.parent().context("a directory")?)?;
            fs::write(path, bytes)?;
        }
    }
    Ok(schemas)
}

fn compile(copy: &Path, what: &str) -> anyhow::Result<Vec<Value>> {
    let words = format!("{what} --quiet --workspace --message-format json --target-dir target");
    let mut cargo = Command::new("cargo");
    let ended = cargo
        .args(words.split(' '))
        .current_dir(copy)
        .stderr(Stdio::inherit())
        .output()?;
    let messages = serde_json::Deserializer::from_slice(&ended.stdout).into_iter();
    Ok(messages.collect::<Result<_, _>>()?)
}

/// The mutant in which an error is.
fn blamed(error: &Value, schemas: &BTreeMap<&str, Schema>) -> Option<usize> {
    let mut spans: Vec<&Value> = error["spans"].as_array()?.iter().collect();
    spans.sort_by_key(|span| span["is_primary"] != true);
    spans.into_iter().find_map(|mut span| {
        while span["expansion"].is_object() {
            span = &span["expansion"]["span"];
        }
        let at = usize::try_from(span["byte_start"].as_u64()?).ok()?;
        let mut places = schemas.get(span["file_name"].as_str()?)?.places.iter();
        Some(places.find(|(bytes, _)| bytes.contains(&at))?.1)
    })
}

fn programs(messages: &[Value], copy: &Path) -> anyhow::Result<Vec<Program>> {
    let found = PROGRAMS.iter().map(|(name, directory, filters)| {
        let mut own = messages.iter().filter(|it| it["target"]["name"] == *name);
        let path = own.find_map(|it| it["executable"].as_str());
        Ok(Program {
            path: path
                .with_context(|| format!("{name} was not built"))?
                .into(),
            directory: copy.join(directory),
            filters,
        })
    });
    found.collect()
}
