//! Renders a tree with values.

use serde_json::Value;

use super::limits::{MAX_INCLUDE_DEPTH, Work};
use super::parse::{Base, Call, Node, Pipeline, Term};
use super::{Definition, Mistake, Templates, Wrong, functions};

pub(super) fn render(templates: &Templates, name: &str, data: &Value) -> Result<String, Mistake> {
    let missing = || Mistake {
        file: name.to_owned(),
        line: 1,
        column: 1,
        message: "template not found".to_owned(),
    };
    let definition = templates.definitions.get(name).ok_or_else(missing)?;
    definition_text(templates, definition, data, 0, &Work::default()).map_err(|failure| {
        match failure {
            Failure::Here(wrong) => templates.mistake(&definition.file, wrong),
            Failure::Elsewhere(mistake) => mistake,
        }
    })
}

/// A mistake in the definition at hand, or one in a template that it includes.
enum Failure {
    Here(Wrong),
    Elsewhere(Mistake),
}

impl From<Wrong> for Failure {
    fn from(wrong: Wrong) -> Failure {
        Failure::Here(wrong)
    }
}

fn definition_text(
    templates: &Templates,
    definition: &Definition,
    data: &Value,
    depth: usize,
    work: &Work,
) -> Result<String, Failure> {
    let mut rendering = Rendering {
        templates,
        depth,
        work,
        output: String::new(),
        // `$` is what the template was given.
        variables: vec![(String::new(), data.clone())],
    };
    rendering.nodes(&definition.body, data)?;
    Ok(rendering.output)
}

struct Rendering<'a> {
    templates: &'a Templates,
    /// The nesting of actions, parentheses and includes.
    depth: usize,
    work: &'a Work,
    output: String,
    variables: Vec<(String, Value)>,
}

impl Rendering<'_> {
    /// Variables that are made in a body end with it.
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<(), Failure> {
        let known = self.variables.len();
        self.depth += 1;
        let done = nodes.iter().try_for_each(|node| self.node(node, dot));
        self.depth -= 1;
        self.variables.truncate(known);
        done
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<(), Failure> {
        match node {
            Node::Text(text) => {
                self.work.charge_bytes(text.len(), 0)?;
                self.output.push_str(text);
            }
            Node::Print(pipeline) => {
                let at = pipeline.calls.first().map_or(0, |call| call.at);
                let value = self.pipeline(pipeline, dot)?;
                let text = functions::text(&value).map_err(|message| Wrong::new(at, message))?;
                self.output.push_str(&text);
            }
            Node::Set {
                name,
                declare,
                value,
                at,
            } => {
                let value = self.pipeline(value, dot)?;
                self.set(name, *declare, value, *at)?;
            }
            Node::If {
                condition,
                then,
                otherwise,
            } => {
                let holds = functions::truth(&self.pipeline(condition, dot)?);
                self.nodes(if holds { then } else { otherwise }, dot)?;
            }
            Node::With {
                value,
                then,
                otherwise,
            } => {
                let value = self.pipeline(value, dot)?;
                if functions::truth(&value) {
                    self.nodes(then, &value)?;
                } else {
                    self.nodes(otherwise, dot)?;
                }
            }
            Node::Range {
                names,
                over,
                body,
                otherwise,
            } => {
                let items = self.items(over, dot)?;
                if items.is_empty() {
                    self.nodes(otherwise, dot)?;
                }
                for (key, item) in items {
                    let known = self.variables.len();
                    match names.as_slice() {
                        [value] => self.variables.push((value.clone(), item.clone())),
                        [key_name, value] => {
                            self.variables.push((key_name.clone(), key));
                            self.variables.push((value.clone(), item.clone()));
                        }
                        _ => {}
                    }
                    self.nodes(body, &item)?;
                    self.variables.truncate(known);
                }
            }
        }
        Ok(())
    }

    fn items(&mut self, over: &Pipeline, dot: &Value) -> Result<Vec<(Value, Value)>, Failure> {
        let at = over.calls.first().map_or(0, |call| call.at);
        match self.pipeline(over, dot)? {
            Value::Null => Ok(Vec::new()),
            Value::Array(items) => Ok((0u64..).map(Value::from).zip(items).collect()),
            Value::Object(map) => {
                let mut entries: Vec<(String, Value)> = map.into_iter().collect();
                entries.sort_by(|one, other| one.0.cmp(&other.0));
                let entries = entries.into_iter();
                Ok(entries
                    .map(|(key, value)| (Value::from(key), value))
                    .collect())
            }
            other => {
                let message = format!("`range` takes a list or a map, not {other}");
                Err(Wrong::new(at, message).into())
            }
        }
    }

    fn set(&mut self, name: &str, declare: bool, value: Value, at: usize) -> Result<(), Failure> {
        if declare {
            self.variables.push((name.to_owned(), value));
            return Ok(());
        }
        let known = self.variables.iter_mut().rev();
        let variable = known.into_iter().find(|(known, _)| known == name);
        match variable {
            Some((_, old)) => *old = value,
            None => return Err(unknown_variable(name, at).into()),
        }
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, Failure> {
        let mut piped = None;
        self.depth += 1;
        for call in &pipeline.calls {
            let value = self.call(call, piped, dot)?;
            self.work.charge(&value, call.at)?;
            piped = Some(value);
        }
        self.depth -= 1;
        Ok(piped.unwrap_or_default())
    }

    fn call(&mut self, call: &Call, piped: Option<Value>, dot: &Value) -> Result<Value, Failure> {
        let Some((first, rest)) = call.terms.split_first() else {
            return Ok(Value::Null);
        };
        let Base::Function(name) = &first.base else {
            if rest.is_empty() && piped.is_none() {
                return self.term(first, dot);
            }
            return Err(Wrong::new(call.at, "cannot pass arguments to a value").into());
        };
        if !first.fields.is_empty() {
            return Err(Wrong::new(
                call.at,
                "put the function call in parentheses to access its fields",
            )
            .into());
        }
        let decides = match name.as_str() {
            "and" => Some(false),
            "or" => Some(true),
            _ => None,
        };
        let mut arguments = Vec::new();
        for term in rest {
            let value = self.term(term, dot)?;
            // The others are not even looked at.
            if decides == Some(functions::truth(&value)) {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(piped);
        if decides.is_some() {
            let none =
                || Wrong::new(call.at, format!("`{name}` requires at least one argument")).into();
            return arguments.pop().ok_or_else(none);
        }
        if name == "include" {
            return self.include(&arguments, call.at);
        }
        functions::call(name, &arguments).map_err(|message| Wrong::new(call.at, message).into())
    }

    fn include(&mut self, arguments: &[Value], at: usize) -> Result<Value, Failure> {
        let [Value::String(name), rest @ ..] = arguments else {
            return Err(Wrong::new(at, "`include` takes a name in quotes and a value").into());
        };
        let Some(definition) = self.templates.definitions.get(name) else {
            return Err(Wrong::new(at, format!("no template defines `{name}`")).into());
        };
        if self.depth >= MAX_INCLUDE_DEPTH {
            return Err(Wrong::new(at, format!("`{name}` includes itself recursively")).into());
        }
        let data = rest.first().unwrap_or(&Value::Null);
        let text = definition_text(self.templates, definition, data, self.depth, self.work);
        text.map(Value::from).map_err(|failure| match failure {
            Failure::Here(wrong) => {
                Failure::Elsewhere(self.templates.mistake(&definition.file, wrong))
            }
            elsewhere => elsewhere,
        })
    }

    fn term(&mut self, term: &Term, dot: &Value) -> Result<Value, Failure> {
        let computed;
        let base = match &term.base {
            Base::Dot => dot,
            Base::Literal(value) => value,
            Base::Group(pipeline) => {
                computed = self.pipeline(pipeline, dot)?;
                &computed
            }
            Base::Function(name) => {
                let result = functions::call(name, &[]);
                computed = result.map_err(|message| Wrong::new(term.at, message))?;
                &computed
            }
            Base::Variable(name) => {
                let found = self.variables.iter().rev().find(|(known, _)| known == name);
                &found.ok_or_else(|| unknown_variable(name, term.at))?.1
            }
        };
        let value = field(base, &term.fields).map_err(|message| Wrong::new(term.at, message))?;
        self.work.charge(value, term.at)?;
        Ok(value.clone())
    }
}

fn unknown_variable(name: &str, at: usize) -> Wrong {
    Wrong::new(at, format!("undefined variable `${name}`"))
}

/// A key that a map does not have is nothing; a key of nothing is a mistake, as in Go.
fn field<'a>(mut value: &'a Value, fields: &[String]) -> Result<&'a Value, String> {
    for (index, name) in fields.iter().enumerate() {
        value = match value {
            Value::Object(_) => &value[name],
            other => {
                let path = fields[..index].join(".");
                let what = if other.is_null() {
                    "not set"
                } else {
                    "not a map"
                };
                return Err(format!("`.{path}` is {what}, so it has no `{name}`"));
            }
        };
    }
    Ok(value)
}
