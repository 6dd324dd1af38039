//! Parses the `skep` commands in the manual with the real grammar.

use std::fs;

use clap::Command;
use clap::error::{ContextKind, ErrorKind};

use super::{path, read};

/// Splits a shell line into its commands, and those into words. Drops comments.
fn shell_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;

    for letter in line.chars() {
        match letter {
            _ if quote == Some(letter) => quote = None,
            _ if quote.is_some() => word.get_or_insert_default().push(letter),
            '\'' | '"' => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            '#' if word.is_none() => break,
            ' ' => words.extend(word.take()),
            ';' | '|' | '&' | '<' | '>' => {
                words.extend(word.take());
                commands.push(std::mem::take(&mut words));
            }
            _ => word.get_or_insert_default().push(letter),
        }
    }

    words.extend(word);
    commands.push(words);
    commands
}

/// Returns the lines of a page's code blocks without their prompts, with continued lines joined.
fn code_lines(page: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut is_fenced = false;
    for line in page.replace("\\\n", " ").lines() {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if is_fenced || line.starts_with("    ") {
            lines.push(line.trim().trim_start_matches("$ ").to_owned());
        }
    }
    lines
}

/// Whether an error is only about a placeholder, such as `ADDRESS`, `...` or a variable of the shell.
fn is_about_placeholder(error: &clap::Error) -> bool {
    let value = error.get(ContextKind::InvalidValue);
    value.is_some_and(|value| {
        let text = value.to_string();
        text == "..."
            || text.contains('$')
            || !text.is_empty() && text.chars().all(|letter| letter.is_ascii_uppercase())
    })
}

/// Returns the error of each `skep` command in a page that the grammar refuses, and the number of commands.
fn refusals(grammar: &mut Command, page: &str) -> (Vec<String>, usize) {
    let (mut errors, mut count) = (Vec::new(), 0);
    for line in code_lines(page) {
        for words in shell_commands(&line) {
            // `skep lab exec NODE -- skep ...` has a second command.
            let inner = words.iter().position(|word| word == "--");
            let inner = inner.map_or(&[][..], |at| &words[at + 1..]);

            for command in [&words[..], inner] {
                if command.first().is_none_or(|program| program != "skep") {
                    continue;
                }
                count += 1;
                if let Err(error) = grammar.try_get_matches_from_mut(command)
                    && !matches!(
                        error.kind(),
                        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
                    )
                    && !is_about_placeholder(&error)
                {
                    errors.push(format!("{line}\n{error}"));
                }
            }
        }
    }
    (errors, count)
}

#[test]
fn the_commands_in_the_manual_parse() {
    let mut pages = vec!["README.md".to_owned(), "README.zh-CN.md".to_owned()];
    for entry in fs::read_dir(path("docs")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.ends_with(".md") {
            pages.push(format!("docs/{name}"));
        }
    }

    let mut grammar = skep_cli::commands::grammar::command();
    let (mut wrong, mut total) = (Vec::new(), 0);
    for page in pages {
        let (errors, count) = refusals(&mut grammar, &read(&page));
        wrong.extend(errors.iter().map(|error| format!("{page}: {error}")));
        total += count;
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(total > 200, "only {total} commands were found");
}

#[test]
fn misspelled_commands_are_refused() {
    let mut grammar = skep_cli::commands::grammar::command();
    for (page, is_valid) in [
        ("    skep service ls    # --colour", true),
        ("    skep service create --schedule '0 3 * * *' app", true),
        ("    skep service create --replicas NUMBER IMAGE", true),
        ("    skep service create --replicas many IMAGE", false),
        ("    skep service list-all", false),
        ("```console\n$ skep node ls \\\n  --colour\n```", false),
        ("    echo sesame | skep secret create", false),
        ("    skep lab exec node-1 -- skep nodes", false),
    ] {
        let (errors, _) = refusals(&mut grammar, page);

        assert_eq!(errors.is_empty(), is_valid, "{page}: {errors:?}");
    }
}
