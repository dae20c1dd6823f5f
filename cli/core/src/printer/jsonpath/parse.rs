//! The parser of JSONPath templates.

use std::cmp::Ordering::{Equal, Greater, Less};
use std::str::FromStr;

use serde_json::Value;

use super::{JsonPathTemplate, Operand, Operator, PathNode, PathStep};

/// The deepest nesting of ranges and filters. It bounds the recursion of parsing and rendering.
const MAX_DEPTH: usize = 32;

/// An operator precedes those that are its prefix.
const OPERATORS: [(&str, Operator); 6] = [
    ("==", &[Some(Equal)]),
    ("!=", &[Some(Less), Some(Greater), None]),
    ("<=", &[Some(Less), Some(Equal)]),
    (">=", &[Some(Greater), Some(Equal)]),
    ("<", &[Some(Less)]),
    (">", &[Some(Greater)]),
];

impl FromStr for JsonPathTemplate {
    type Err = String;

    fn from_str(text: &str) -> Result<JsonPathTemplate, String> {
        if text.is_empty() {
            return Err("the template is empty; try jsonpath='{.metadata.name}'".to_owned());
        }
        PathParser { rest: text }.nodes(0).map(JsonPathTemplate)
    }
}

struct PathParser<'a> {
    rest: &'a str,
}

impl PathParser<'_> {
    /// Parses up to the `{end}` of the enclosing range, or to the end of the template.
    fn nodes(&mut self, depth: usize) -> Result<Vec<PathNode>, String> {
        let mut nodes = Vec::new();
        while let Some((text, rest)) = self.rest.split_once('{') {
            nodes.push(PathNode::Text(text.to_owned()));
            self.rest = rest;
            if self.eat("end") {
                self.expect("}")?;
                if depth == 0 {
                    return Err("`{end}` has no matching `{range}`".to_owned());
                }
                return Ok(nodes);
            }
            let is_range = self.eat("range");
            if !is_range && let Some(text) = self.string()? {
                self.expect("}")?;
                nodes.push(PathNode::Text(text));
                continue;
            }
            let path = self.path(depth)?;
            self.expect("}")?;
            nodes.push(if is_range {
                PathNode::Range(path, self.nodes(depth + 1)?)
            } else {
                PathNode::Path(path)
            });
        }
        nodes.push(PathNode::Text(std::mem::take(&mut self.rest).to_owned()));
        Ok(nodes)
    }

    fn path(&mut self, depth: usize) -> Result<Vec<PathStep>, String> {
        if depth > MAX_DEPTH {
            return Err(format!("the template nests more than {MAX_DEPTH} levels"));
        }
        // As in kubectl, both denote the current value, and are optional.
        if !self.eat("$") {
            self.eat("@");
        }
        let mut steps = Vec::new();
        loop {
            if self.eat("..") {
                steps.push(PathStep::Descendants);
                steps.extend(self.field());
            } else if self.eat(".") {
                steps.extend(self.field());
            } else if self.eat("[") {
                steps.push(self.bracket(depth)?);
                self.expect("]")?;
            } else {
                return Ok(steps);
            }
        }
    }

    /// Parses the name after a dot, if there is one.
    fn field(&mut self) -> Option<PathStep> {
        if let Some(rest) = self.rest.strip_prefix('*') {
            self.rest = rest;
            return Some(PathStep::Wildcard);
        }
        let mut name = String::new();
        let mut chars = self.rest.chars();
        while let Some(next) = chars.next() {
            match next {
                '\\' => name.extend(chars.next()),
                _ if next.is_whitespace() || ".,[]{}()=!<>".contains(next) => break,
                _ => name.push(next),
            }
            self.rest = chars.as_str();
        }
        (!name.is_empty()).then_some(PathStep::Field(name))
    }

    fn bracket(&mut self, depth: usize) -> Result<PathStep, String> {
        if self.eat("?(") {
            let path = self.path(depth + 1)?;
            let comparison = match OPERATORS.into_iter().find(|(sign, _)| self.eat(sign)) {
                Some((_, operator)) => Some((operator, self.operand(depth + 1)?)),
                None => None,
            };
            self.expect(")")?;
            return Ok(PathStep::Filter(path, comparison));
        }
        let mut steps = vec![self.subscript()?];
        while self.eat(",") {
            steps.push(self.subscript()?);
        }
        Ok(PathStep::Union(steps))
    }

    fn subscript(&mut self) -> Result<PathStep, String> {
        if self.eat("*") {
            return Ok(PathStep::Wildcard);
        }
        if let Some(name) = self.string()? {
            return Ok(PathStep::Field(name));
        }
        let start = self.word();
        if !self.eat(":") {
            // As in kubectl, `[]` is the first item.
            return Ok(PathStep::Index(start.unwrap_or(0)));
        }
        let end = self.word();
        let step = if self.eat(":") { self.word() } else { None };
        if step == Some(0) {
            return Err("the step of a slice must be positive".to_owned());
        }
        Ok(PathStep::Slice(start, end, step.unwrap_or(1)))
    }

    fn operand(&mut self, depth: usize) -> Result<Operand, String> {
        if let Some(text) = self.string()? {
            return Ok(Operand::Literal(text.into()));
        }
        if self.rest.starts_with('@') {
            return self.path(depth).map(Operand::Path);
        }
        let literal = self.word::<Value>().map(Operand::Literal);
        literal.ok_or_else(|| self.unexpected("a quoted string, a number, true or false"))
    }

    /// Parses a string in single or double quotes, if one is next.
    fn string(&mut self) -> Result<Option<String>, String> {
        self.rest = self.rest.trim_start();
        let mut chars = self.rest.chars();
        let Some(quote @ ('"' | '\'')) = chars.next() else {
            return Ok(None);
        };
        let mut text = String::new();
        while let Some(next) = chars.next() {
            match next {
                '\\' => text.extend(chars.next().map(|escaped| match escaped {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    other => other,
                })),
                _ if next == quote => {
                    self.rest = chars.as_str();
                    return Ok(Some(text));
                }
                _ => text.push(next),
            }
        }
        Err(format!("the string {} has no closing quote", self.rest))
    }

    /// Consumes the next number or keyword, if it is a `T`.
    fn word<T: FromStr>(&mut self) -> Option<T> {
        let text = self.rest.trim_start();
        let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || "-.".contains(c));
        let value = text[..text.len() - rest.len()].parse().ok()?;
        self.rest = rest;
        Some(value)
    }

    /// Consumes `token` and the white space before it, if it is next.
    fn eat(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.eat(token) {
            Ok(())
        } else {
            Err(self.unexpected(&format!("`{token}`")))
        }
    }

    fn unexpected(&self, expected: &str) -> String {
        match self.rest {
            "" => format!("expected {expected} at the end of the template"),
            rest => format!("expected {expected} before `{rest}`"),
        }
    }
}
