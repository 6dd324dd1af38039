//! Bounds the memory and time that loading a project takes. Pure.
//!
//! Aliases, variables, `extends`, `include` and port ranges each multiply what is written, so a short file can stand for
//! gigabytes. Every such copy is charged to one budget before it is made.

use std::cell::Cell;

use skep_proto::limits::STACK_EXPANDED;

use super::tree::{Node, Value};
use crate::stack::location::{ComposeError, SourceLocation};

/// Charged for each value, besides its text.
pub const VALUE: usize = 64;

/// Bytes that were charged so far.
#[derive(Default, Debug)]
pub struct Budget(Cell<usize>);

impl Budget {
    /// Charges `bytes` for what stands at `at`.
    ///
    /// # Errors
    /// When the budget is used up.
    pub fn charge(&self, at: &SourceLocation, bytes: usize) -> Result<(), ComposeError> {
        self.0.set(self.0.get().saturating_add(bytes));
        if self.0.get() > STACK_EXPANDED.max {
            return Err(ComposeError::new(at, STACK_EXPANDED.exceeded()));
        }
        Ok(())
    }
}

/// What a copy of a node takes.
#[derive(Clone, Copy)]
pub struct Extent {
    /// Bytes to charge.
    pub bytes: usize,
    /// Levels of nesting, 1 for a text.
    pub depth: usize,
}

impl Extent {
    /// Measures a node.
    pub fn of(node: &Node) -> Self {
        let own = Self {
            bytes: VALUE + node.as_text().map_or(0, str::len),
            depth: 1,
        };
        match &node.value {
            Value::Null | Value::Text { .. } => own,
            Value::List(list) => list.iter().fold(own, |sum, item| sum.with("", item)),
            Value::Map(map) => {
                (map.iter()).fold(own, |sum, (key, entry)| sum.with(key, &entry.node))
            }
        }
    }

    fn with(self, key: &str, child: &Node) -> Self {
        let child = Self::of(child);
        Self {
            bytes: self.bytes + key.len() + child.bytes,
            depth: self.depth.max(child.depth + 1),
        }
    }
}
