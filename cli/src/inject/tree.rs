//! YAML documents as a tree that knows at which bytes everything stands.

use std::ops::Range;

use granit_parser::{Event, Parser, ScalarStyle, ScanError, Span, StructureStyle};

/// Deeper than any object of Kubernetes; without a limit a hostile text would end the process.
const DEPTH_LIMIT: usize = 200;

/// The text is neither YAML nor JSON.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    /// As the parser says it.
    #[error("invalid YAML")]
    Syntax(#[source] ScanError),
    /// Nested without an end.
    #[error("line {0} is nested too deeply")]
    Deep(usize),
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) shape: Shape,
    /// Up to the end of its last part: white space and comments after it are not its own.
    pub(super) at: Range<usize>,
    /// In braces, as JSON is.
    pub(super) flow: bool,
}

#[derive(Debug)]
pub(super) enum Shape {
    /// What it says, and whether it has no quotes.
    Scalar(String, bool),
    List(Vec<Node>),
    Map(Vec<Entry>),
    Alias,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) at: Range<usize>,
    pub(super) value: Node,
}

impl Node {
    pub(super) fn at(&self, path: &[&str]) -> Option<&Node> {
        path.iter().try_fold(self, |node, name| match &node.shape {
            Shape::Map(entries) => {
                let found = entries.iter().find(|entry| entry.key == *name);
                found.map(|entry| &entry.value)
            }
            _ => None,
        })
    }

    pub(super) fn text(&self, path: &[&str]) -> Option<&str> {
        match &self.at(path)?.shape {
            Shape::Scalar(text, _) => Some(text),
            _ => None,
        }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(&self.shape, Shape::Scalar(text, true) if matches!(text.as_str(), "" | "~" | "null"))
    }
}

/// Every document of a text.
pub(super) fn read(text: &str) -> Result<Vec<Node>, Unreadable> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
    };
    let mut documents = Vec::new();
    while let Some((event, span)) = reader.next()? {
        documents.extend(reader.node(event, span, 0)?);
    }
    Ok(documents)
}

struct Reader<'a> {
    parser: Parser<'a, granit_parser::StrInput<'a>>,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Option<(Event<'a>, Span)>, Unreadable> {
        self.parser
            .next_event()
            .transpose()
            .map_err(Unreadable::Syntax)
    }

    /// The node that an event begins; none where it begins none.
    fn node(
        &mut self,
        event: Event<'a>,
        span: Span,
        depth: usize,
    ) -> Result<Option<Node>, Unreadable> {
        if depth > DEPTH_LIMIT {
            return Err(Unreadable::Deep(span.start.line()));
        }
        let mut at = span.byte_range().unwrap_or_default();
        let (shape, flow) = match event {
            Event::Scalar(text, style, ..) => (
                Shape::Scalar(text.into_owned(), style == ScalarStyle::Plain),
                false,
            ),
            Event::Alias(_) => (Shape::Alias, false),
            Event::SequenceStart(style, ..) => {
                let (items, end) = self.inside(depth)?;
                at.end = end_of(&items, style, &at, end);
                (Shape::List(items), style == StructureStyle::Flow)
            }
            Event::MappingStart(style, ..) => {
                let (parts, end) = self.inside(depth)?;
                at.end = end_of(&parts, style, &at, end);
                (Shape::Map(entries(parts)), style == StructureStyle::Flow)
            }
            _ => return Ok(None),
        };
        Ok(Some(Node { shape, at, flow }))
    }

    /// What is in a list or a map, whose keys and values alternate, and where it ends.
    fn inside(&mut self, depth: usize) -> Result<(Vec<Node>, usize), Unreadable> {
        let mut parts = Vec::new();
        while let Some((event, span)) = self.next()? {
            if matches!(event, Event::SequenceEnd | Event::MappingEnd) {
                return Ok((parts, span.byte_range().unwrap_or_default().end));
            }
            let part = self.node(event, span, depth + 1)?;
            parts.extend(part.map(|part| placed(part, parts.last())));
        }
        Ok((parts, 0))
    }
}

/// What is not written stands behind what it belongs to: the parser notices it only at what comes next.
fn placed(mut part: Node, before: Option<&Node>) -> Node {
    if let (true, Some(before)) = (part.at.is_empty(), before) {
        part.at = before.at.end..before.at.end;
    }
    part
}

/// A block ends with its last part: the parser sees its end only at what comes next.
fn end_of(parts: &[Node], style: StructureStyle, at: &Range<usize>, end: usize) -> usize {
    match style {
        StructureStyle::Flow => end,
        StructureStyle::Block => parts.iter().map(|part| part.at.end).max().unwrap_or(at.end),
    }
}

fn entries(parts: Vec<Node>) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut parts = parts.into_iter();
    while let (Some(key), Some(value)) = (parts.next(), parts.next()) {
        let name = match key.shape {
            Shape::Scalar(text, _) => text,
            _ => String::new(),
        };
        entries.push(Entry {
            key: name,
            at: key.at,
            value,
        });
    }
    entries
}
