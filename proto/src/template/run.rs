//! Evaluates a template's syntax tree against a value.

use serde_json::{Map, Value};

use super::functions::{self, truth};
use super::parse::{Base, Node, Operand, Pipeline, Target};
use super::value::shown;
use super::{Dialect, LABEL, LookupFn, OffsetError, value};
use crate::suggest::similar_names;

/// Maps with user-defined keys, in which a missing key is not an error.
const USER_MAPS: [&str; 6] = [
    "Labels",
    "EngineLabels",
    "Attributes",
    "Options",
    "DriverOpts",
    "labels",
];

/// The fixed cost of a value or step, in addition to its text.
const STEP_COST: usize = 32;

/// Renders `nodes` for `dot`.
pub(super) fn run(
    nodes: &[Node],
    dot: &Value,
    dialect: Dialect,
    lookup: LookupFn<'_>,
    left: &mut usize,
) -> Result<String, OffsetError> {
    let mut runner = Runner {
        out: String::new(),
        variables: vec![(String::new(), dot.clone())],
        dialect,
        lookup,
        left,
    };
    runner.all(nodes, dot)?;
    Ok(runner.out)
}

struct Runner<'a> {
    out: String,
    /// Name and value, innermost last.
    variables: Vec<(String, Value)>,
    dialect: Dialect,
    lookup: LookupFn<'a>,
    /// The remaining budget.
    left: &'a mut usize,
}

/// Returns the approximate size in bytes of a copy of `value`.
fn weight(value: &Value) -> usize {
    let below = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, value)| key.len() + weight(value))
            .sum(),
        _ => 0,
    };
    below.saturating_add(STEP_COST)
}

/// How a list of nodes ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    On,
    Break,
    Continue,
}

impl Runner<'_> {
    fn pay(&mut self, at: usize, work: usize) -> Result<(), OffsetError> {
        match self.left.checked_sub(work) {
            Some(left) => {
                *self.left = left;
                Ok(())
            }
            None => Err(OffsetError::new(
                at,
                "the template does too much work and would take too long",
            )),
        }
    }

    fn all(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, OffsetError> {
        let known = self.variables.len();
        let mut flow = Flow::On;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::On {
                break;
            }
        }
        self.variables.truncate(known);
        Ok(flow)
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<Flow, OffsetError> {
        match node {
            Node::Text(text) => {
                self.pay(0, text.len().saturating_add(STEP_COST))?;
                self.out.push_str(text);
            }
            Node::Output(pipeline) => {
                let value = self.pipeline(pipeline, dot)?;
                match &pipeline.into {
                    Some(target) => self.set(target, pipeline.at, None, value)?,
                    // In Go a missing key of a map of strings is an empty string.
                    None if value.is_null() && self.dialect != Dialect::Format => {}
                    None => {
                        let text = shown(&value);
                        self.pay(pipeline.at, text.len())?;
                        self.out.push_str(&text);
                    }
                }
            }
            Node::If {
                branches,
                otherwise,
            } => return self.branch(branches, otherwise, dot),
            Node::With {
                dot: inner,
                body,
                otherwise,
            } => {
                let value = self.pipeline(inner, dot)?;
                if !truth(&value) {
                    return self.all(otherwise, dot);
                }
                let known = self.variables.len();
                if let Some(target) = &inner.into {
                    self.set(target, inner.at, None, value.clone())?;
                }
                let flow = self.all(body, &value);
                self.variables.truncate(known);
                return flow;
            }
            Node::Range {
                over,
                body,
                otherwise,
            } => return self.range(over, body, otherwise, dot),
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
        }
        Ok(Flow::On)
    }

    fn branch(
        &mut self,
        branches: &[(Pipeline, Vec<Node>)],
        otherwise: &[Node],
        dot: &Value,
    ) -> Result<Flow, OffsetError> {
        let known = self.variables.len();
        let mut chosen = otherwise;
        for (condition, body) in branches {
            let value = self.pipeline(condition, dot)?;
            let holds = truth(&value);
            if let Some(target) = &condition.into {
                self.set(target, condition.at, None, value)?;
            }
            if holds {
                chosen = body;
                break;
            }
        }
        let flow = self.all(chosen, dot);
        self.variables.truncate(known);
        flow
    }

    fn range(
        &mut self,
        over: &Pipeline,
        body: &[Node],
        otherwise: &[Node],
        dot: &Value,
    ) -> Result<Flow, OffsetError> {
        let elements: Vec<(Value, Value)> = match self.pipeline(over, dot)? {
            Value::Null => Vec::new(),
            Value::Array(items) => items
                .into_iter()
                .enumerate()
                .map(|(index, item)| (index.into(), item))
                .collect(),
            Value::Object(fields) => fields
                .into_iter()
                .map(|(key, value)| (key.into(), value))
                .collect(),
            other => {
                let what = value::kind(&other);
                return Err(OffsetError::new(
                    over.at,
                    format!("range over {what}: expected a list or a map"),
                ));
            }
        };
        if elements.is_empty() {
            return self.all(otherwise, dot);
        }
        for (key, element) in elements {
            self.pay(over.at, STEP_COST)?;
            let known = self.variables.len();
            if let Some(target) = &over.into {
                self.set(target, over.at, Some(key), element.clone())?;
            }
            let flow = self.all(body, &element)?;
            self.variables.truncate(known);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(Flow::On)
    }

    /// Assigns the variables of a target; two variables receive the key and the value.
    fn set(
        &mut self,
        target: &Target,
        at: usize,
        key: Option<Value>,
        value: Value,
    ) -> Result<(), OffsetError> {
        let pairs: Vec<(&String, Value)> = match (target.names.as_slice(), key) {
            ([first, second], Some(key)) => vec![(first, key), (second, value)],
            ([only], _) => vec![(only, value)],
            _ => return Err(OffsetError::new(at, "only {{range}} can set two variables")),
        };
        for (name, value) in pairs {
            if target.new {
                self.variables.push((name.clone(), value));
                continue;
            }
            self.pay(at, self.variables.len())?;
            let found = self.variables.iter_mut().rev().find(|(has, _)| has == name);
            match found {
                Some((_, place)) => *place = value,
                None => {
                    return Err(OffsetError::new(
                        at,
                        format!("${name} has not been set; use :="),
                    ));
                }
            }
        }
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, OffsetError> {
        let mut piped = None;
        for command in &pipeline.commands {
            piped = Some(self.command(command, piped, dot)?);
        }
        Ok(piped.unwrap_or(Value::Null))
    }

    fn command(
        &mut self,
        command: &[Operand],
        piped: Option<Value>,
        dot: &Value,
    ) -> Result<Value, OffsetError> {
        let Some((first, rest)) = command.split_first() else {
            return Ok(Value::Null);
        };
        if let Base::Function(name) = &first.base {
            let value = if matches!(name.as_str(), "and" | "or") {
                self.first_that_decides(name, first.at, rest, piped, dot)?
            } else {
                let mut arguments = self.operands(rest, dot)?;
                arguments.extend(piped);
                self.call(name, arguments, first.at)?
            };
            return self.follow(value, &first.fields, first.at);
        }
        if rest.is_empty() && piped.is_none() {
            return self.operand(first, dot);
        }
        let mut arguments = self.operands(rest, dot)?;
        arguments.extend(piped);
        self.label(first, &arguments, dot)
    }

    fn call(&mut self, name: &str, arguments: Vec<Value>, at: usize) -> Result<Value, OffsetError> {
        let made = functions::call(name, arguments, self.dialect, self.lookup);
        let made = made.map_err(|message| OffsetError::new(at, message))?;
        self.pay(at, weight(&made))?;
        Ok(made)
    }

    fn operands(&mut self, operands: &[Operand], dot: &Value) -> Result<Vec<Value>, OffsetError> {
        operands
            .iter()
            .map(|each| self.operand(each, dot))
            .collect()
    }

    /// Evaluates `.Label "name"`, the only Docker field that takes an argument.
    fn label(
        &mut self,
        first: &Operand,
        arguments: &[Value],
        dot: &Value,
    ) -> Result<Value, OffsetError> {
        let refused = || {
            OffsetError::new(
                first.at,
                "a value takes no arguments; only functions and .Label do",
            )
        };
        let [Value::String(name)] = arguments else {
            return Err(refused());
        };
        let Some((last, before)) = first.fields.split_last() else {
            return Err(refused());
        };
        if last != "Label" {
            return Err(refused());
        }
        let of = |field: &str| Operand {
            fields: before.iter().cloned().chain([field.to_owned()]).collect(),
            ..first.clone()
        };
        // List rows have the label map in addition to the string of all labels.
        let labels = match self.operand(&of(LABEL), dot) {
            Ok(labels) => labels,
            Err(_) => self.operand(&of("Labels"), dot)?,
        };
        Ok(match labels {
            Value::Object(labels) => labels.get(name).cloned().unwrap_or_else(|| "".into()),
            // A column header.
            Value::String(_) => name.clone().into(),
            _ => "".into(),
        })
    }

    /// `and` returns the first false operand and `or` the first true one; otherwise both return the last.
    fn first_that_decides(
        &mut self,
        name: &str,
        at: usize,
        operands: &[Operand],
        piped: Option<Value>,
        dot: &Value,
    ) -> Result<Value, OffsetError> {
        let mut last = None;
        for operand in operands {
            let value = self.operand(operand, dot)?;
            let decides = truth(&value) == (name == "or");
            last = Some(value);
            if decides {
                return Ok(last.unwrap_or(Value::Null));
            }
        }
        piped
            .or(last)
            .ok_or_else(|| OffsetError::new(at, format!("{name} needs at least one argument")))
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, OffsetError> {
        let (at, fields) = (operand.at, &operand.fields);
        let base = match &operand.base {
            Base::Dot => {
                let value = lookup(dot, fields, at, self.dialect)?;
                self.pay(at, weight(value))?;
                return Ok(value.clone());
            }
            Base::Literal(value) => {
                self.pay(at, weight(value))?;
                value.clone()
            }
            Base::Variable(name) => {
                // The search is linear in the number of variables.
                self.pay(at, self.variables.len())?;
                let found = self.variables.iter().rev().find(|(has, _)| has == name);
                let Some((_, value)) = found else {
                    return Err(OffsetError::new(at, format!("${name} has not been set")));
                };
                let value = lookup(value, fields, at, self.dialect)?.clone();
                self.pay(at, weight(&value))?;
                return Ok(value);
            }
            Base::Function(name) => self.call(name, Vec::new(), at)?,
            Base::Group(inner) => {
                let value = self.pipeline(inner, dot)?;
                if let Some(target) = &inner.into {
                    self.set(target, inner.at, None, value.clone())?;
                }
                value
            }
        };
        self.follow(base, fields, at)
    }

    fn follow(&self, value: Value, fields: &[String], at: usize) -> Result<Value, OffsetError> {
        if fields.is_empty() {
            return Ok(value);
        }
        lookup(&value, fields, at, self.dialect).cloned()
    }
}

/// Follows the path `fields` from `value`.
pub(super) fn lookup<'v>(
    value: &'v Value,
    fields: &[String],
    at: usize,
    dialect: Dialect,
) -> Result<&'v Value, OffsetError> {
    let mut value = value;
    let mut before: Option<&str> = None;
    for field in fields {
        let Value::Object(there) = value else {
            let what = value::kind(value);
            return Err(OffsetError::new(
                at,
                format!("cannot take .{field} of {what}"),
            ));
        };
        let open = before.is_some_and(|before| USER_MAPS.contains(&before));
        value = match there.get(field) {
            Some(value) => value,
            None if open && dialect == Dialect::Format => &Value::Null,
            None => {
                let missing = if open { "key" } else { "field" };
                return Err(OffsetError::new(at, absent(missing, field, there)));
            }
        };
        before = Some(field);
    }
    Ok(value)
}

/// Returns the error message for a missing field or key.
fn absent(kind: &str, field: &str, there: &Map<String, Value>) -> String {
    if there.is_empty() {
        return format!("there is no {kind} .{field}; it has no {kind}s");
    }
    let close = similar_names(field, there.keys().map(String::as_str));
    let meant = close.first().map(|name| format!("did you mean .{name}? "));
    let names: Vec<String> = there.keys().map(|name| format!(".{name}")).collect();
    format!(
        "there is no {kind} .{field}; {}available: {}",
        meant.unwrap_or_default(),
        names.join(", ")
    )
}
