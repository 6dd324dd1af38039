//! Checks the field names in all branches of a template, whether or not a run would reach them.

use serde_json::Value;

use super::parse::{Base, Node, Operand, Pipeline};
use super::run::lookup;
use super::{Dialect, OffsetError};

/// Fails on the first field that an object shaped like `sample` does not have. Checks only fields of the object itself:
/// `with` and `range` change the dot, and variables may hold anything.
pub(super) fn fields(nodes: &[Node], sample: &Value) -> Result<(), OffsetError> {
    within(nodes, Some(sample), sample)
}

/// `dot` is the sample, or `None` where the dot is another value.
fn within(nodes: &[Node], dot: Option<&Value>, root: &Value) -> Result<(), OffsetError> {
    for node in nodes {
        match node {
            Node::Text(_) | Node::Break | Node::Continue => {}
            Node::Output(made) => pipeline(made, dot, root)?,
            Node::If {
                branches,
                otherwise,
            } => {
                for (condition, body) in branches {
                    pipeline(condition, dot, root)?;
                    within(body, dot, root)?;
                }
                within(otherwise, dot, root)?;
            }
            Node::Range {
                over: other,
                body,
                otherwise,
            }
            | Node::With {
                dot: other,
                body,
                otherwise,
            } => {
                pipeline(other, dot, root)?;
                within(body, None, root)?;
                within(otherwise, dot, root)?;
            }
        }
    }
    Ok(())
}

fn pipeline(made: &Pipeline, dot: Option<&Value>, root: &Value) -> Result<(), OffsetError> {
    let mut operands = made.commands.iter().flatten();
    operands.try_for_each(|operand| one(operand, dot, root))
}

fn one(operand: &Operand, dot: Option<&Value>, root: &Value) -> Result<(), OffsetError> {
    let of = match &operand.base {
        Base::Dot => dot,
        // `$` is the root value, unless the template reassigns it.
        Base::Variable(name) if name.is_empty() => Some(root),
        Base::Group(inner) => return pipeline(inner, dot, root),
        Base::Variable(_) | Base::Literal(_) | Base::Function(_) => None,
    };
    // Keys of user-defined maps can only be checked at run time.
    let found = of.map(|value| lookup(value, &operand.fields, operand.at, Dialect::Format));
    found.transpose().map(drop)
}
