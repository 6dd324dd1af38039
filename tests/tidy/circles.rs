//! In a directory with more than five modules, none imports another that imports it back, directly or through others.
//!
//! A module counts with all its children, and an import counts through the re-exports that it passes.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;

use crate::rules::{code, is_test};
use crate::{File, files};

/// A reader keeps this many modules in mind at once, whatever they import.
const SMALL_DIRECTORY: usize = 5;

/// Ends a search through re-exports that lead back to each other.
const MAX_REEXPORTS: usize = 5;

/// The segments of a path. That of a module starts with the `src` directory of its crate.
type Path = Vec<String>;

/// Each module, with the paths that it imports.
type Modules = BTreeMap<Path, Vec<Path>>;

/// The modules of one directory, with those beside them that they import.
type Graph = BTreeMap<String, BTreeSet<String>>;

fn module_of(file: &str) -> Option<Path> {
    let (package, rest) = file.strip_suffix(".rs")?.split_once("/src/")?;
    let names = rest
        .split('/')
        .filter(|name| !["lib", "main", "mod"].contains(name));
    let mut module = vec![format!("{package}/src")];
    module.extend(names.map(str::to_owned));
    Some(module)
}

/// Splits the code before a file's tests into words, `::` and other characters.
fn tokens(text: &str) -> Vec<String> {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut spaced = String::new();
    for line in product.lines().map(code) {
        for c in line.replace("::", " :: ").chars().chain([' ']) {
            if c.is_alphanumeric() || "_: ".contains(c) {
                spaced.push(c);
            } else {
                spaced.extend([' ', c, ' ']);
            }
        }
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Reads the rest of `path`, and adds it to `found` once for each member of a group.
fn read_path(
    tokens: &mut Peekable<std::vec::IntoIter<String>>,
    mut path: Path,
    found: &mut Vec<Path>,
) {
    while let Some(token) = tokens.next() {
        if token == "{" {
            while tokens.next_if_eq("}").is_none() && tokens.peek().is_some() {
                read_path(tokens, path.clone(), found);
                // Skips `as NAME`.
                while tokens.next_if(|next| next != "," && next != "}").is_some() {}
                tokens.next_if_eq(",");
            }
            return;
        }
        path.push(token);
        if tokens.next_if_eq("::").is_none() {
            break;
        }
    }
    found.push(path);
}

fn imports(text: &str) -> Vec<Path> {
    let mut tokens = tokens(text).into_iter().peekable();
    let mut found = Vec::new();
    while let Some(token) = tokens.next() {
        if token == "use" {
            read_path(&mut tokens, Path::new(), &mut found);
        } else if (token == "crate" || token == "super") && tokens.next_if_eq("::").is_some() {
            read_path(&mut tokens, vec![token], &mut found);
        }
    }
    found
}

/// Returns the module that defines what `from` imports as `path`, unless another crate does.
fn resolve(modules: &Modules, from: &Path, path: &[String], reexports: usize) -> Option<Path> {
    let mut module = from.clone();
    for (position, name) in path.iter().enumerate() {
        let child = [&module[..], std::slice::from_ref(name)].concat();
        match name.as_str() {
            "crate" => module.truncate(1),
            "super" => module.truncate(module.len().saturating_sub(1)),
            "self" => {}
            _ if modules.contains_key(&child) => module = child,
            _ if position == 0 => return None,
            _ => {
                let mut known = modules.get(&module)?.iter();
                return match known.find(|import| import.last() == Some(name)) {
                    Some(import) => resolve(modules, &module, import, reexports.checked_sub(1)?),
                    None => Some(module),
                };
            }
        }
    }
    Some(module)
}

fn graphs(modules: &Modules) -> BTreeMap<Path, Graph> {
    let mut graphs = BTreeMap::<Path, Graph>::new();
    for (from, paths) in modules {
        if let [directory @ .., name] = &from[..] {
            let graph = graphs.entry(directory.to_vec()).or_default();
            graph.entry(name.clone()).or_default();
        }
        for path in paths {
            let to = resolve(modules, from, path, MAX_REEXPORTS).unwrap_or_default();
            // Without a difference, one of them contains the other.
            if let Some(depth) = from.iter().zip(&to).position(|(one, other)| one != other) {
                let graph = graphs.entry(from[..depth].to_vec()).or_default();
                let imported = graph.entry(from[depth].clone()).or_default();
                imported.insert(to[depth].clone());
            }
        }
    }
    graphs
}

fn reachable<'g>(graph: &'g Graph, from: &'g String) -> BTreeSet<&'g String> {
    let mut found = BTreeSet::new();
    let mut pending = vec![from];
    while let Some(name) = pending.pop() {
        let imported = graph.get(name).into_iter().flatten();
        pending.extend(imported.filter(|next| found.insert(*next)));
    }
    found
}

/// Returns a line for each circle: its directory, and then its modules.
fn circles(files: &[File]) -> BTreeSet<String> {
    let product = files.iter().filter(|file| !is_test(&file.path));
    let modules = product.filter_map(|file| Some((module_of(&file.path)?, imports(&file.text))));

    let mut lines = BTreeSet::new();
    for (directory, graph) in graphs(&modules.collect()) {
        for name in graph.keys().filter(|_| graph.len() > SMALL_DIRECTORY) {
            let mut circle = reachable(&graph, name);
            circle.retain(|other| reachable(&graph, other).contains(name));
            if !circle.is_empty() {
                let names = Vec::from_iter(circle.into_iter().cloned());
                lines.insert(format!("{} {}", directory.join("/"), names.join(" ")));
            }
        }
    }
    lines
}

#[test]
fn no_modules_import_in_a_circle() {
    let found = circles(&files());
    assert!(
        found.is_empty(),
        "these modules import each other; move what they share into a module of its own: {found:#?}"
    );
}

#[test]
fn circles_are_told_from_other_imports() {
    for (file, text, count, expected) in [
        ("b", "use super::a::A;", 6, Some("x/src a b")),
        ("b", "use super::a::A;", 5, None),
        (
            "b",
            "use crate::{c as d,\n a::{self}};",
            6,
            Some("x/src a b"),
        ),
        ("b", "fn f() { crate::a::g() }", 6, Some("x/src a b")),
        ("b", "use crate::Reexported;", 6, Some("x/src a b")),
        ("b/child", "use super::super::a;", 6, Some("x/src a b")),
        ("b", "use crate::{Own, c}; // crate::a", 6, None),
        ("b", "use other::a;", 6, None),
        ("b", "#[cfg(test)]\nmod tests {\nuse crate::a;", 6, None),
        ("b/tests", "use crate::a;", 6, None),
    ] {
        let mut texts = BTreeMap::from_iter(
            ["a", "b", "c", "d", "e", "f"][..count]
                .iter()
                .map(|name| (*name, "")),
        );
        texts.extend([
            ("lib", "pub use a::Reexported;"),
            ("a", "use crate::b::B;"),
            (file, text),
        ]);
        let files = Vec::from_iter(texts.into_iter().map(|(name, text)| File {
            path: format!("x/src/{name}.rs"),
            text: text.to_owned(),
        }));

        let found = circles(&files);
        assert_eq!(found.first().map(String::as_str), expected, "{text}");
    }
}
