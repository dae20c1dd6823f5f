//! kubectl's JSONPath templates: text with expressions in braces.
//!
//! The dialect predates RFC 9535 and differs from it: it has `range`, string literals, and
//! backslash escapes in field names. A missing field produces no output.

mod parse;

use std::cmp::Ordering;

use serde_json::Value;

use crate::util::json::ValueExt;

/// A parsed template.
#[derive(Debug, PartialEq)]
pub struct JsonPathTemplate(Vec<PathNode>);

#[derive(Debug, PartialEq)]
enum PathNode {
    Text(String),
    Path(Vec<PathStep>),
    /// `{range PATH}...{end}`
    Range(Vec<PathStep>, Vec<PathNode>),
}

#[derive(Debug, PartialEq)]
enum PathStep {
    /// `.name` or `['name']`
    Field(String),
    /// `.*` or `[*]`
    Wildcard,
    /// `..`
    Descendants,
    /// `[1]`, or `[-1]` for the last item.
    Index(isize),
    /// `[start:end:step]`
    Slice(Option<isize>, Option<isize>, usize),
    /// `[a,b]`
    Union(Vec<PathStep>),
    /// `[?(PATH)]` or `[?(PATH OPERATOR OPERAND)]`
    Filter(Vec<PathStep>, Option<(Operator, Operand)>),
}

/// A comparison operator, as the results for which it is true. `None` stands for values that
/// differ and have no order.
type Operator = &'static [Option<Ordering>];

#[derive(Debug, PartialEq)]
enum Operand {
    Literal(Value),
    Path(Vec<PathStep>),
}

impl JsonPathTemplate {
    /// Evaluates the template.
    ///
    /// # Errors
    /// An index is out of bounds.
    pub(crate) fn render(&self, value: &Value) -> Result<String, String> {
        let mut output = String::new();
        render(&self.0, value, &mut output)?;
        Ok(output)
    }
}

fn render(nodes: &[PathNode], value: &Value, output: &mut String) -> Result<(), String> {
    for node in nodes {
        match node {
            PathNode::Text(text) => output.push_str(text),
            PathNode::Path(path) => {
                let texts = select(path, value)?.into_iter().map(|found| match found {
                    Value::String(text) => text.clone(),
                    other => other.to_string(),
                });
                output.push_str(&texts.collect::<Vec<_>>().join(" "));
            }
            PathNode::Range(path, body) => {
                for item in select(path, value)? {
                    render(body, item, output)?;
                }
            }
        }
    }
    Ok(())
}

fn select<'a>(path: &[PathStep], value: &'a Value) -> Result<Vec<&'a Value>, String> {
    path.iter()
        .try_fold(vec![value], |values, step| apply(step, &values))
}

fn apply<'a>(step: &PathStep, values: &[&'a Value]) -> Result<Vec<&'a Value>, String> {
    let mut found = Vec::new();
    let arrays = values.iter().filter_map(|value| value.as_array());
    match step {
        PathStep::Field(name) => found.extend(values.iter().filter_map(|value| value.get(name))),
        PathStep::Wildcard => found.extend(values.iter().flat_map(|value| children(value))),
        PathStep::Descendants => values.iter().for_each(|value| descend(value, &mut found)),
        PathStep::Index(index) => {
            for items in arrays {
                let length = items.len();
                let item = position(*index, length).and_then(|at| items.get(at));
                found.push(item.ok_or_else(|| {
                    format!("index {index} is out of bounds for an array of length {length}")
                })?);
            }
        }
        PathStep::Slice(start, end, step) => {
            for items in arrays {
                let bound = |index| position(index, items.len()).unwrap_or(0);
                let (start, end) = (start.map_or(0, bound), end.map_or(items.len(), bound));
                found.extend(items.iter().take(end).skip(start).step_by(*step));
            }
        }
        PathStep::Union(steps) => {
            for step in steps {
                found.extend(apply(step, values)?);
            }
        }
        PathStep::Filter(path, comparison) => {
            for item in arrays.flatten() {
                if passes(item, path, comparison.as_ref())? {
                    found.push(item);
                }
            }
        }
    }
    Ok(found)
}

/// Resolves an index that counts from the end if it is negative.
fn position(index: isize, length: usize) -> Option<usize> {
    usize::try_from(index)
        .ok()
        .or_else(|| length.checked_add_signed(index))
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let items = value.items();
    items.chain(value.as_object().into_iter().flat_map(|map| map.values()))
}

/// Collects `value` and all arrays and objects below it.
fn descend<'a>(value: &'a Value, found: &mut Vec<&'a Value>) {
    if value.is_array() || value.is_object() {
        found.push(value);
        children(value).for_each(|child| descend(child, found));
    }
}

fn passes(
    item: &Value,
    path: &[PathStep],
    comparison: Option<&(Operator, Operand)>,
) -> Result<bool, String> {
    let left = select(path, item)?;
    let Some((operator, operand)) = comparison else {
        return Ok(!left.is_empty());
    };
    let right = match operand {
        Operand::Literal(value) => vec![value],
        Operand::Path(path) => select(path, item)?,
    };
    let is_match = |a: &&Value| right.iter().any(|b| operator.contains(&compare(a, b)));
    Ok(left.iter().any(is_match))
}

fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        _ => (a == b).then_some(Ordering::Equal),
    }
}

#[cfg(test)]
mod tests;
