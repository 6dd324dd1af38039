//! Merges all mutants of a file into one source text: a function has one copy of its body per mutant, plus the
//! original.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use serde::Deserialize;

/// Is added to each crate. `SKEP_MUTANT` is the number of the mutant in force; functions that are called write their
/// numbers to the file `SKEP_REACHED`.
pub const SWITCH: &str = r#"
mod mutant {
    use std::sync::atomic::{AtomicBool, Ordering};
    pub fn chosen(function: usize, reached: &AtomicBool) -> usize {
        static CHOSEN: std::sync::OnceLock<usize> = std::sync::OnceLock::new();
        if !reached.load(Ordering::Relaxed) {
            reached.store(true, Ordering::Relaxed);
            if let Ok(path) = std::env::var("SKEP_REACHED") {
                let mut file = std::fs::File::options().append(true).open(path).unwrap();
                std::io::Write::write_all(&mut file, format!("{function}\n").as_bytes()).unwrap();
            }
        }
        *CHOSEN.get_or_init(|| std::env::var("SKEP_MUTANT").map_or(0, |it| it.parse().unwrap()))
    }
    pub enum Either<A, B> { This(A), Next(B) }
    pub fn this<T, A: Iterator<Item = T>, B>(it: A) -> Either<A, B> { Either::This(it) }
    impl<A: Iterator, B: Iterator<Item = A::Item>> Iterator for Either<A, B> {
        type Item = A::Item;
        fn next(&mut self) -> Option<A::Item> {
            match self { Self::This(it) => it.next(), Self::Next(it) => it.next() }
        }
    }
}
"#;

/// A change of the source, as `cargo mutants --list --json` tells it.
#[derive(Deserialize)]
pub struct Mutant {
    pub name: String,
    pub file: String,
    function: Option<Function>,
    genre: String,
    span: Span,
    replacement: String,
    /// From 1.
    #[serde(skip)]
    pub number: usize,
    /// Number of its function; none for a constant, which cannot be chosen while a program runs.
    #[serde(skip)]
    pub within: Option<usize>,
    /// The compiler refuses it.
    #[serde(skip)]
    pub unviable: bool,
}

#[derive(Deserialize)]
struct Function {
    return_type: String,
    span: Span,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    start: LineColumn,
    end: LineColumn,
}

/// Both from 1; columns are characters.
#[derive(Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LineColumn {
    line: usize,
    column: usize,
}

/// A file with its mutants in it.
#[derive(Default)]
pub struct Schema {
    pub text: String,
    /// The bytes of each mutant, with its number.
    pub places: Vec<(Range<usize>, usize)>,
}

/// Numbers mutants and functions. A function has the number of the first mutant that replaces its whole body.
pub fn number(mutants: &mut [Mutant]) {
    let key = |it: &Mutant| Some((it.file.clone(), it.function.as_ref()?.span));
    let mut functions = BTreeMap::new();
    for (mutant, number) in mutants.iter_mut().zip(1..) {
        mutant.number = number;
        if mutant.genre == "FnValue" {
            functions.entry(key(mutant)).or_insert(number);
        }
    }
    for mutant in mutants {
        mutant.within = functions.get(&key(mutant)).copied();
    }
}

/// `source` with those of its `mutants` that are not known to be unviable.
pub fn write(source: &str, mutants: &[&Mutant]) -> anyhow::Result<Schema> {
    let (mut schema, mut done) = (Schema::default(), 0);
    for whole in mutants.iter().filter(|it| it.within == Some(it.number)) {
        let body = bytes(source, whole.span);
        schema.text += &source[done..body.start].replace("const fn", "fn");
        done = body.end;
        write!(
            schema.text,
            "static REACHED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);\n\
             let mutant = crate::mutant::chosen({}, &REACHED);\n",
            whole.number
        )?;
        // Each body of a function that gives an iterator has a type of its own.
        let (this, next) = match item(whole) {
            Some(item) => (
                format!("crate::mutant::this::<{item}, _, _>"),
                "crate::mutant::Either::Next",
            ),
            None => ("return ".to_owned(), ""),
        };
        let own = |it: &&&Mutant| it.within == whole.within && !it.unviable;
        for mutant in mutants.iter().filter(own) {
            let (begin, changed) = (schema.text.len(), bytes(source, mutant.span));
            write!(
                schema.text,
                "if mutant == {} {{ {this}({{ {}{} {} }}) }}",
                mutant.number,
                &source[body.start..changed.start],
                mutant.replacement,
                &source[changed.end..body.end]
            )?;
            schema
                .places
                .push((begin..schema.text.len(), mutant.number));
            writeln!(schema.text, " else {{ {next}({{")?;
        }
        schema.text += &source[body];
        schema.text += &"})}".repeat(mutants.iter().filter(own).count());
    }
    schema.text += &source[done..];
    Ok(schema)
}

/// What the iterator gives that its function returns.
fn item(mutant: &Mutant) -> Option<&str> {
    let returned = &mutant.function.as_ref()?.return_type;
    let rest = returned.strip_prefix("-> impl Iterator<Item =")?;
    Some(rest.rsplit_once('>')?.0)
}

fn bytes(source: &str, span: Span) -> Range<usize> {
    let byte = |place: LineColumn| {
        let lines = source.split_inclusive('\n').take(place.line - 1);
        let line: usize = lines.map(str::len).sum();
        let before = source[line..].chars().take(place.column - 1);
        line + before.map(char::len_utf8).sum::<usize>()
    };
    byte(span.start)..byte(span.end)
}
