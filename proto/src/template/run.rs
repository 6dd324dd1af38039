//! Runs a template's tree on a value.

use serde_json::{Map, Value};

use super::functions::{self, shown, truth};
use super::parse::{Base, Node, Operand, Pipeline, Target};
use super::{Ask, Dialect, Fault, LABEL};
use crate::near::near;

/// Objects whose keys users choose: one that is not there is no mistake.
const OPEN: [&str; 6] = [
    "Labels",
    "EngineLabels",
    "Attributes",
    "Options",
    "DriverOpts",
    "labels",
];

/// What a value or step costs besides its text.
const STEP: usize = 32;

/// What `nodes` make of `dot`.
pub(super) fn run(
    nodes: &[Node],
    dot: &Value,
    dialect: Dialect,
    ask: Ask<'_>,
    left: &mut usize,
) -> Result<String, Fault> {
    let mut runner = Runner {
        out: String::new(),
        variables: vec![(String::new(), dot.clone())],
        dialect,
        ask,
        left,
    };
    runner.all(nodes, dot)?;
    Ok(runner.out)
}

struct Runner<'a> {
    out: String,
    /// Name and value; the innermost last.
    variables: Vec<(String, Value)>,
    dialect: Dialect,
    ask: Ask<'a>,
    /// Of the work that it may do.
    left: &'a mut usize,
}

/// Bytes that a copy of a value takes, about.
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
    below.saturating_add(STEP)
}

/// How a list of nodes ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    On,
    Break,
    Continue,
}

impl Runner<'_> {
    fn pay(&mut self, at: usize, work: usize) -> Result<(), Fault> {
        match self.left.checked_sub(work) {
            Some(left) => {
                *self.left = left;
                Ok(())
            }
            None => Err(Fault::new(
                at,
                "the template does too much: it would take too long",
            )),
        }
    }

    fn all(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, Fault> {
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

    fn node(&mut self, node: &Node, dot: &Value) -> Result<Flow, Fault> {
        match node {
            Node::Text(text) => {
                self.pay(0, text.len().saturating_add(STEP))?;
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
    ) -> Result<Flow, Fault> {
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
    ) -> Result<Flow, Fault> {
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
                let what = functions::kind(&other);
                return Err(Fault::new(
                    over.at,
                    format!("range over {what}: expected a list or a map"),
                ));
            }
        };
        if elements.is_empty() {
            return self.all(otherwise, dot);
        }
        for (key, element) in elements {
            self.pay(over.at, STEP)?;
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

    /// Sets the variables of a target: two get key and value.
    fn set(
        &mut self,
        target: &Target,
        at: usize,
        key: Option<Value>,
        value: Value,
    ) -> Result<(), Fault> {
        let pairs: Vec<(&String, Value)> = match (target.names.as_slice(), key) {
            ([first, second], Some(key)) => vec![(first, key), (second, value)],
            ([only], _) => vec![(only, value)],
            _ => return Err(Fault::new(at, "two variables are set by {{range}} alone")),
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
                None => return Err(Fault::new(at, format!("${name} has not been set; use :="))),
            }
        }
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, Fault> {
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
    ) -> Result<Value, Fault> {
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

    fn call(&mut self, name: &str, arguments: Vec<Value>, at: usize) -> Result<Value, Fault> {
        let made = functions::call(name, arguments, self.dialect, self.ask);
        let made = made.map_err(|message| Fault::new(at, message))?;
        self.pay(at, weight(&made))?;
        Ok(made)
    }

    fn operands(&mut self, operands: &[Operand], dot: &Value) -> Result<Vec<Value>, Fault> {
        operands
            .iter()
            .map(|each| self.operand(each, dot))
            .collect()
    }

    /// `.Label "name"`: the one field of Docker's that takes an argument.
    fn label(&mut self, first: &Operand, arguments: &[Value], dot: &Value) -> Result<Value, Fault> {
        let refused = || {
            Fault::new(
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
        // In a list they stand beside the string that shows them all.
        let labels = match self.operand(&of(LABEL), dot) {
            Ok(labels) => labels,
            Err(_) => self.operand(&of("Labels"), dot)?,
        };
        Ok(match labels {
            Value::Object(labels) => labels.get(name).cloned().unwrap_or_else(|| "".into()),
            // The heading of a column.
            Value::String(_) => name.clone().into(),
            _ => "".into(),
        })
    }

    /// `and` gives the first that is false, `or` the first that is true, else the last.
    fn first_that_decides(
        &mut self,
        name: &str,
        at: usize,
        operands: &[Operand],
        piped: Option<Value>,
        dot: &Value,
    ) -> Result<Value, Fault> {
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
            .ok_or_else(|| Fault::new(at, format!("{name} needs at least one argument")))
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, Fault> {
        let (at, fields) = (operand.at, &operand.fields);
        let base = match &operand.base {
            Base::Dot => {
                let value = look(dot, fields, at, self.dialect)?;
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
                    return Err(Fault::new(at, format!("${name} has not been set")));
                };
                let value = look(value, fields, at, self.dialect)?.clone();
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

    fn follow(&self, value: Value, fields: &[String], at: usize) -> Result<Value, Fault> {
        if fields.is_empty() {
            return Ok(value);
        }
        look(&value, fields, at, self.dialect).cloned()
    }
}

/// The field of a field of … `value`.
pub(super) fn look<'v>(
    value: &'v Value,
    fields: &[String],
    at: usize,
    dialect: Dialect,
) -> Result<&'v Value, Fault> {
    let mut value = value;
    let mut before: Option<&str> = None;
    for field in fields {
        let Value::Object(there) = value else {
            let what = functions::kind(value);
            return Err(Fault::new(at, format!("cannot take .{field} of {what}")));
        };
        let open = before.is_some_and(|before| OPEN.contains(&before));
        value = match there.get(field) {
            Some(value) => value,
            None if open && dialect == Dialect::Format => &Value::Null,
            None => {
                let missing = if open { "key" } else { "field" };
                return Err(Fault::new(at, absent(missing, field, there)));
            }
        };
        before = Some(field);
    }
    Ok(value)
}

/// What to say of a field that is not there.
fn absent(kind: &str, field: &str, there: &Map<String, Value>) -> String {
    if there.is_empty() {
        return format!("there is no {kind} .{field}; it has no {kind}s");
    }
    let close = near(field, there.keys().map(String::as_str));
    let meant = close.first().map(|name| format!("did you mean .{name}? "));
    let names: Vec<String> = there.keys().map(|name| format!(".{name}")).collect();
    format!(
        "there is no {kind} .{field}; {}there are {}",
        meant.unwrap_or_default(),
        names.join(", ")
    )
}
