//! Parses YAML into trees: resolves anchors, merge keys and tags, and rejects duplicate keys. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use granit_parser::{ErrorKind, Event, Options, Parser, ScalarStyle, Span, StrInput, Tag};
use skep_proto::limits::YAML_DEPTH;

use super::budget::{Budget, Extent, VALUE};
use super::tree::{Entry, Map, MergeTag, Node, Value};
use crate::stack::location::{ComposeError, NO_BREAK_SPACE, SourceLocation};

/// Deeper than the blocks of an ordinary file.
const INDENT: usize = 16;
/// Charged for each byte that is parsed again, which takes far longer than copying it.
const REPARSE: usize = 4;

/// Parses the documents of a file.
///
/// # Errors
/// Fails on invalid YAML, a duplicate key, or aliases that expand beyond the limits.
pub fn parse(file: &str, text: &str, budget: &Budget) -> Result<Vec<Node>, ComposeError> {
    documents(file, text, budget).map_err(|error| {
        // The parser notices the damage only some lines later.
        match SourceLocation::of_first(file, text, misplaced_no_break_space) {
            Some(at) if at.line <= error.at.line => no_break_space(&at),
            _ => error,
        }
    })
}

/// Returns the offset of a no-break space where YAML needs a space: in the indentation, or after a dash or a key.
fn misplaced_no_break_space(line: &str) -> Option<usize> {
    let (before, _) = line.split_once(NO_BREAK_SPACE)?;
    let content = before.trim_matches([' ', '-']);
    let is_key = content.ends_with(':') && !content.contains([' ', '#']);
    (content.is_empty() || is_key).then_some(before.len())
}

fn no_break_space(at: &SourceLocation) -> ComposeError {
    let text =
        "invalid YAML: this is a no-break space (U+00A0); replace each with an ordinary space";
    ComposeError::new(at, text)
}

fn documents(file: &str, text: &str, budget: &Budget) -> Result<Vec<Node>, ComposeError> {
    let text = loosened(file, text, budget)?;
    let mut reader = Reader {
        events: events(&text),
        file: file.into(),
        anchors: BTreeMap::new(),
        depth: 0,
        budget,
    };
    let mut documents = Vec::new();
    while let Some((event, span)) = reader.next()? {
        match event {
            Event::StreamStart { .. } | Event::StreamEnd { .. } | Event::DocumentStart { .. } => {}
            Event::DocumentEnd { .. } => reader.anchors.clear(),
            event => documents.push(reader.node(event, &span)?),
        }
    }
    Ok(documents)
}

fn events(text: &str) -> Parser<'_, StrInput<'_>> {
    let mut options = Options::default();
    options.set_emit_comments(false);
    Parser::new_from_str_with_options(text, options)
}

/// Inserts what YAML requires and Docker's parser does not: spaces before a comment and before a tab that indents a
/// line, and quotes around the dash of `[cat, -]`. No value or line number changes.
fn loosened<'a>(file: &str, text: &'a str, budget: &Budget) -> Result<Cow<'a, str>, ComposeError> {
    let mut text = Cow::Borrowed(text);
    loop {
        let mut parser = events(&text);
        let Some(error) = std::iter::from_fn(|| parser.next_event()).find_map(Result::err) else {
            break;
        };
        drop(parser);
        let at = text.char_indices().nth(error.marker().index());
        let Some((before, after)) = at.and_then(|(at, _)| text.split_at_checked(at)) else {
            break;
        };
        let line_start = before.rfind(['\n', '\r']).map_or(0, |at| at + 1);
        let (at, spaces) = match error.kind() {
            ErrorKind::CommentNotSeparated if after.starts_with('#') => (before.len(), 1),
            ErrorKind::PlainScalarStartsWithDashFlowIndicator if after.starts_with('-') => {
                budget.charge(&SourceLocation::whole(file), REPARSE * text.len())?;
                let at = before.len();
                text.to_mut().replace_range(at..=at, "'-'");
                continue;
            }
            ErrorKind::TabInIndentation => (line_start, before.len() - line_start + INDENT),
            _ => break,
        };
        // The file is parsed again for each place.
        budget.charge(
            &SourceLocation::whole(file),
            REPARSE * (text.len() + spaces),
        )?;
        text.to_mut().insert_str(at, &" ".repeat(spaces));
    }
    Ok(text)
}

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    file: Arc<str>,
    anchors: BTreeMap<usize, Node>,
    /// Lists and maps around the next value.
    depth: usize,
    budget: &'a Budget,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Option<(Event<'a>, Span)>, ComposeError> {
        let event = self.events.next_event().transpose();
        event.map_err(|error| {
            let marker = error.marker();
            let at = SourceLocation {
                file: self.file.clone(),
                line: marker.line(),
                column: marker.col() + 1,
            };
            ComposeError::new(&at, format!("invalid YAML: {}", error.info()))
        })
    }

    fn more(&mut self, at: &SourceLocation) -> Result<(Event<'a>, Span), ComposeError> {
        self.next()?
            .ok_or_else(|| ComposeError::new(at, "the file ends before this value is complete"))
    }

    fn place(&self, span: &Span) -> SourceLocation {
        SourceLocation {
            file: self.file.clone(),
            line: span.start.line(),
            column: span.start.col() + 1,
        }
    }

    /// Parses the node that starts with `event`.
    fn node(&mut self, event: Event<'a>, span: &Span) -> Result<Node, ComposeError> {
        let at = self.place(span);
        self.check_depth(&at, 1)?;
        self.depth += 1;
        let (value, anchor, tag) = match event {
            Event::Scalar {
                value: text,
                style,
                anchor_id,
                tag,
                ..
            } => {
                let texts = tag
                    .as_deref()
                    .is_some_and(|tag| core_name(tag) == Some("str"));
                let quoted = !matches!(style, ScalarStyle::Plain { .. }) || texts;
                let null = !quoted && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                self.budget.charge(&at, VALUE + text.len())?;
                let text = text.into_owned();
                let value = if null {
                    Value::Null
                } else {
                    Value::Text { text, quoted }
                };
                (value, anchor_id, tag)
            }
            Event::SequenceStart { anchor_id, tag, .. } => (self.list(&at)?, anchor_id, tag),
            Event::MappingStart { anchor_id, tag, .. } => (self.map(&at)?, anchor_id, tag),
            Event::Alias { anchor_id, .. } => {
                self.depth -= 1;
                return self.alias(anchor_id, &at);
            }
            _ => return Err(ComposeError::new(&at, "expected a value")),
        };
        self.depth -= 1;
        let mark = tag.map_or(Ok(MergeTag::Merge), |tag| mark(&tag, &at))?;
        let node = Node { at, value, mark };
        if anchor > 0 {
            self.budget.charge(&node.at, Extent::of(&node).bytes)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, at: &SourceLocation) -> Result<Node, ComposeError> {
        let Some(node) = self.anchors.get(&anchor) else {
            return Err(ComposeError::new(at, "this alias is inside its own anchor"));
        };
        let extent = Extent::of(node);
        self.budget.charge(at, extent.bytes)?;
        let node = node.clone();
        self.check_depth(at, extent.depth)?;
        Ok(node)
    }

    /// Checks a value that has `depth` levels of its own.
    fn check_depth(&self, at: &SourceLocation, depth: usize) -> Result<(), ComposeError> {
        if self.depth + depth > YAML_DEPTH.max {
            return Err(ComposeError::new(at, YAML_DEPTH.exceeded()));
        }
        Ok(())
    }

    fn list(&mut self, at: &SourceLocation) -> Result<Value, ComposeError> {
        let mut list = Vec::new();
        loop {
            match self.more(at)? {
                (Event::SequenceEnd { .. }, _) => return Ok(Value::List(list)),
                (event, span) => list.push(self.node(event, &span)?),
            }
        }
    }

    fn map(&mut self, at: &SourceLocation) -> Result<Value, ComposeError> {
        let (mut map, mut below) = (Map::new(), Vec::new());
        loop {
            let (key, span) = match self.more(at)? {
                (Event::MappingEnd { .. }, _) => break,
                (event, span) => (self.node(event, &span)?, span),
            };
            let (event, value_span) = self.more(at)?;
            let node = self.node(event, &value_span)?;
            let at = self.place(&span);
            let Value::Text { text, quoted } = key.value else {
                return Err(ComposeError::new(
                    &at,
                    format!("a key must be a string, found {}", key.kind()),
                ));
            };
            // YAML takes it for a part of the key, and so puts the key into the wrong map.
            if text.starts_with(NO_BREAK_SPACE) && !quoted {
                return Err(no_break_space(&at));
            }
            if text == "<<" && !quoted {
                below.push(node);
                continue;
            }
            if let Some(before) = map.get(&text).map(|entry: &Entry| &entry.at) {
                return Err(ComposeError::new(
                    &at,
                    format!("duplicate key \"{text}\", first defined at {before}; remove one"),
                ));
            }
            map.insert(text, Entry { at, node });
        }
        // Only the docker stack of release 27 and earlier accepts a second merge key, and lets it win.
        for node in below.into_iter().rev() {
            merge_below(&mut map, node)?;
        }
        Ok(Value::Map(map))
    }
}

/// Applies a `<<` merge key: adds the keys that are not set yet.
fn merge_below(map: &mut Map, below: Node) -> Result<(), ComposeError> {
    match below.value {
        Value::Map(entries) => {
            for (key, entry) in entries {
                map.entry(key).or_insert(entry);
            }
            Ok(())
        }
        Value::List(nodes) => nodes.into_iter().try_for_each(|node| match node.value {
            Value::Map(_) => merge_below(map, node),
            _ => Err(node.unlike("<<", "a map")),
        }),
        Value::Null => Ok(()),
        Value::Text { .. } => Err(below.unlike("<<", "a map or a list of maps")),
    }
}

fn core_name(tag: &Tag) -> Option<&str> {
    tag.core_suffix()
}

fn mark(tag: &Tag, at: &SourceLocation) -> Result<MergeTag, ComposeError> {
    if tag.is_yaml_core_schema() {
        return Ok(MergeTag::Merge);
    }
    match tag.original().as_str() {
        "!" => Ok(MergeTag::Merge),
        "!reset" => Ok(MergeTag::Reset),
        "!override" => Ok(MergeTag::Override),
        other => Err(ComposeError::new(
            at,
            format!("unknown tag {other}; expected !reset or !override"),
        )),
    }
}
