//! Evaluates a parsed template against values.

use serde_json::Value;

use super::limits::{MAX_INCLUDE_DEPTH, WorkBudget};
use super::parse::{Base, Call, Node, Pipeline, Term};
use super::{Definition, OffsetError, TemplateError, Templates, files, functions};

pub(super) fn render(
    templates: &Templates,
    name: &str,
    data: &Value,
) -> Result<String, TemplateError> {
    let missing = || TemplateError {
        file: name.to_owned(),
        line: 1,
        column: 1,
        message: "template not found".to_owned(),
    };
    let definition = templates.definitions.get(name).ok_or_else(missing)?;
    render_definition(templates, definition, data, 0, &WorkBudget::default()).map_err(|failure| {
        match failure {
            RenderError::Local(error) => templates.locate(&definition.file, error),
            RenderError::Included(error) => error,
        }
    })
}

/// An error in the current definition, or in a template that it includes.
enum RenderError {
    Local(OffsetError),
    Included(TemplateError),
}

impl From<OffsetError> for RenderError {
    fn from(error: OffsetError) -> RenderError {
        RenderError::Local(error)
    }
}

fn render_definition(
    templates: &Templates,
    definition: &Definition,
    data: &Value,
    depth: usize,
    work: &WorkBudget,
) -> Result<String, RenderError> {
    let mut renderer = Renderer {
        templates,
        depth,
        work,
        output: String::new(),
        // `$` is the data passed to the template.
        variables: vec![(String::new(), data.clone())],
    };
    renderer.nodes(&definition.body, data)?;
    Ok(renderer.output)
}

struct Renderer<'a> {
    templates: &'a Templates,
    /// The nesting of actions, parentheses and includes.
    depth: usize,
    work: &'a WorkBudget,
    output: String,
    variables: Vec<(String, Value)>,
}

impl Renderer<'_> {
    /// Renders a body. Variables declared in it go out of scope at its end.
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<(), RenderError> {
        let scope_len = self.variables.len();
        self.depth += 1;
        let result = nodes.iter().try_for_each(|node| self.node(node, dot));
        self.depth -= 1;
        self.variables.truncate(scope_len);
        result
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<(), RenderError> {
        match node {
            Node::Text(text) => {
                self.work.charge_bytes(text.len(), 0)?;
                self.output.push_str(text);
            }
            Node::Print(pipeline) => {
                let at = pipeline.calls.first().map_or(0, |call| call.at);
                let value = self.pipeline(pipeline, dot)?;
                let text =
                    functions::to_text(&value).map_err(|message| OffsetError::new(at, message))?;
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
                let is_true = functions::is_truthy(&self.pipeline(condition, dot)?);
                self.nodes(if is_true { then } else { otherwise }, dot)?;
            }
            Node::With {
                value,
                then,
                otherwise,
            } => {
                let value = self.pipeline(value, dot)?;
                if functions::is_truthy(&value) {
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
                    let scope_len = self.variables.len();
                    match names.as_slice() {
                        [value] => self.variables.push((value.clone(), item.clone())),
                        [key_name, value] => {
                            self.variables.push((key_name.clone(), key));
                            self.variables.push((value.clone(), item.clone()));
                        }
                        _ => {}
                    }
                    self.nodes(body, &item)?;
                    self.variables.truncate(scope_len);
                }
            }
        }
        Ok(())
    }

    fn items(&mut self, over: &Pipeline, dot: &Value) -> Result<Vec<(Value, Value)>, RenderError> {
        let at = over.calls.first().map_or(0, |call| call.at);
        match self.pipeline(over, dot)? {
            Value::Null => Ok(Vec::new()),
            Value::Array(items) => Ok((0u64..).map(Value::from).zip(items).collect()),
            Value::Object(map) => {
                let mut entries: Vec<(String, Value)> = map.into_iter().collect();
                entries.sort_by(|a, other| a.0.cmp(&other.0));
                let entries = entries.into_iter();
                Ok(entries
                    .map(|(key, value)| (Value::from(key), value))
                    .collect())
            }
            other => {
                let message = format!("`range` takes a list or a map, not {other}");
                Err(OffsetError::new(at, message).into())
            }
        }
    }

    fn set(
        &mut self,
        name: &str,
        declare: bool,
        value: Value,
        at: usize,
    ) -> Result<(), RenderError> {
        if declare {
            self.variables.push((name.to_owned(), value));
            return Ok(());
        }
        let declared = self.variables.iter_mut().rev();
        let variable = declared.into_iter().find(|(declared, _)| declared == name);
        match variable {
            Some((_, old)) => *old = value,
            None => return Err(unknown_variable(name, at).into()),
        }
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, RenderError> {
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

    fn call(
        &mut self,
        call: &Call,
        piped: Option<Value>,
        dot: &Value,
    ) -> Result<Value, RenderError> {
        let Some((first, rest)) = call.terms.split_first() else {
            return Ok(Value::Null);
        };
        if let Some((method, path)) = first.fields.split_last()
            && path.last().is_some_and(|name| name == files::FIELD)
        {
            let receiver = self.select(first, path, dot)?;
            let mut arguments = Vec::new();
            for term in rest {
                arguments.push(self.term(term, dot)?);
            }
            arguments.extend(piped);
            return files::call(&receiver, method, &arguments)
                .map_err(|message| OffsetError::new(call.at, message).into());
        }
        let Base::Function(name) = &first.base else {
            if rest.is_empty() && piped.is_none() {
                return self.term(first, dot);
            }
            return Err(OffsetError::new(call.at, "cannot pass arguments to a value").into());
        };
        if !first.fields.is_empty() {
            return Err(OffsetError::new(
                call.at,
                "put the function call in parentheses to access its fields",
            )
            .into());
        }
        let short_circuit = match name.as_str() {
            "and" => Some(false),
            "or" => Some(true),
            _ => None,
        };
        let mut arguments = Vec::new();
        for term in rest {
            let value = self.term(term, dot)?;
            // Short-circuit: the remaining arguments are not evaluated.
            if short_circuit == Some(functions::is_truthy(&value)) {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(piped);
        if short_circuit.is_some() {
            let no_arguments = || {
                OffsetError::new(call.at, format!("`{name}` requires at least one argument")).into()
            };
            return arguments.pop().ok_or_else(no_arguments);
        }
        if name == "include" {
            return self.include(&arguments, call.at);
        }
        functions::call(name, &arguments)
            .map_err(|message| OffsetError::new(call.at, message).into())
    }

    fn include(&mut self, arguments: &[Value], at: usize) -> Result<Value, RenderError> {
        let [Value::String(name), rest @ ..] = arguments else {
            return Err(
                OffsetError::new(at, "`include` takes a name in quotes and a value").into(),
            );
        };
        let Some(definition) = self.templates.definitions.get(name) else {
            return Err(OffsetError::new(at, format!("no template defines `{name}`")).into());
        };
        if self.depth >= MAX_INCLUDE_DEPTH {
            return Err(
                OffsetError::new(at, format!("`{name}` includes itself recursively")).into(),
            );
        }
        let data = rest.first().unwrap_or(&Value::Null);
        let text = render_definition(self.templates, definition, data, self.depth, self.work);
        text.map(Value::from).map_err(|failure| match failure {
            RenderError::Local(error) => {
                RenderError::Included(self.templates.locate(&definition.file, error))
            }
            included => included,
        })
    }

    fn term(&mut self, term: &Term, dot: &Value) -> Result<Value, RenderError> {
        self.select(term, &term.fields, dot)
    }

    /// Evaluates the base of a term, and follows `path` from there.
    fn select(&mut self, term: &Term, path: &[String], dot: &Value) -> Result<Value, RenderError> {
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
                computed = result.map_err(|message| OffsetError::new(term.at, message))?;
                &computed
            }
            Base::Variable(name) => {
                let found = self
                    .variables
                    .iter()
                    .rev()
                    .find(|(declared, _)| declared == name);
                &found.ok_or_else(|| unknown_variable(name, term.at))?.1
            }
        };
        let value = field(base, path).map_err(|message| OffsetError::new(term.at, message))?;
        self.work.charge(value, term.at)?;
        Ok(value.clone())
    }
}

fn unknown_variable(name: &str, at: usize) -> OffsetError {
    OffsetError::new(at, format!("undefined variable `${name}`"))
}

/// Follows a field path. As in Go, a missing key is null, but a field of null is an error.
fn field<'a>(mut value: &'a Value, fields: &[String]) -> Result<&'a Value, String> {
    for (index, name) in fields.iter().enumerate() {
        value = match value {
            Value::Object(_) => &value[name],
            other => {
                let path = fields[..index].join(".");
                let state = if other.is_null() {
                    "not set"
                } else {
                    "not a map"
                };
                return Err(format!("`.{path}` is {state}, so it has no `{name}`"));
            }
        };
    }
    Ok(value)
}
