//! The documents of one text: YAML separated by `---`, or JSON objects in a row.

use std::{collections::HashMap, fmt, ops::Range};

use granit_parser::{Event, Marker, Parser, ScanError, StrInput};
use serde::de::IgnoredAny;

use super::{
    Budget, Error, ErrorKind, Node, Position, Span,
    loader::{Anchor, Loader},
};

/// Parses a text lazily. The iterator skips empty documents and ends after the first error.
pub fn parse<'a>(text: &'a str, budget: &'a mut Budget) -> Documents<'a> {
    Documents {
        events: Some(Events::new(text, 0, Position::START)),
        budget,
    }
}

/// Parses a configuration file: at most one document, without duplicate keys. An empty text gives
/// a null node.
pub fn parse_one(text: &str) -> Result<Node, Error> {
    let mut budget = Budget::for_input(text.len());
    let mut documents = parse(text, &mut budget);
    let Some(first) = documents.next().transpose()? else {
        return Ok(Node::default());
    };
    if let Some(second) = documents.next().transpose()? {
        return Err(ErrorKind::SeveralDocuments.at(second.root.position));
    }
    let node = first.into_node()?;
    node.reject_duplicate_keys()?;
    Ok(node)
}

/// One document as it is written.
#[derive(Debug)]
pub struct Document {
    /// The root value, with its merge keys still in place.
    pub root: Node,
    /// The offset of the end of the document. In block style, this includes trailing comments.
    pub end: usize,
    pub(super) anchors: HashMap<usize, Anchor>,
    pub(super) aliases: Vec<(Span, usize)>,
    pub(super) unknown_tag: Option<Position>,
}

impl Document {
    /// Returns the root with its merge keys resolved. Fails if a value has an unknown tag.
    pub fn into_node(self) -> Result<Node, Error> {
        match self.unknown_tag {
            Some(position) => Err(ErrorKind::Tag.at(position)),
            None => Ok(self.root.merged()),
        }
    }

    /// Returns the bytes of every alias with its target.
    pub fn aliases(&self) -> impl Iterator<Item = (Span, &Node)> {
        let aliases = self.aliases.iter();
        aliases.filter_map(|(span, id)| Some((*span, &self.anchors.get(id)?.node)))
    }
}

/// The iterator that [`parse`] returns.
pub struct Documents<'a> {
    events: Option<Events<'a>>,
    budget: &'a mut Budget,
}

impl fmt::Debug for Documents<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Documents").finish_non_exhaustive()
    }
}

impl Documents<'_> {
    fn try_next(&mut self) -> Result<Option<Document>, Error> {
        while let Some(events) = &mut self.events {
            match events.next_event()?.event {
                Event::DocumentStart { .. } => {
                    let document = Loader::new(events, self.budget).document()?;
                    if !document.root.is_null() {
                        return Ok(Some(document));
                    }
                }
                Event::StreamEnd { .. } => self.events = events.next_segment(),
                _ => {}
            }
        }
        Ok(None)
    }
}

impl Iterator for Documents<'_> {
    type Item = Result<Document, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.try_next();
        next.inspect_err(|_| self.events = None).transpose()
    }
}

/// An event with its position in the whole text.
pub(super) struct LocatedEvent<'a> {
    pub(super) event: Event<'a>,
    pub(super) position: Position,
    pub(super) bytes: Range<usize>,
}

/// The events of one segment of a text. Only JSON objects in a row, as `jq` prints them and
/// `kubectl` accepts them, make more than one segment.
pub(super) struct Events<'a> {
    text: &'a str,
    segment: Range<usize>,
    origin: Position,
    parser: Parser<'a, StrInput<'a>>,
}

impl<'a> Events<'a> {
    fn new(text: &'a str, start: usize, origin: Position) -> Self {
        let length = leading_json_object(&text[start..]);
        let segment = start..length.map_or(text.len(), |length| start + length);
        let options = granit_parser::options! { emit_comments: false };
        Self {
            text,
            parser: Parser::new_from_str_with_options(&text[segment.clone()], options),
            segment,
            origin,
        }
    }

    fn next_segment(&self) -> Option<Self> {
        (self.segment.end < self.text.len()).then(|| {
            let origin = self.origin.after(&self.text[self.segment.clone()]);
            Self::new(self.text, self.segment.end, origin)
        })
    }

    pub(super) fn source(&self, span: Span) -> &'a str {
        self.text.get(span.range()).unwrap_or_default()
    }

    pub(super) fn next_event(&mut self) -> Result<LocatedEvent<'a>, Error> {
        let (event, span) = match self.parser.next_event() {
            Some(Ok(next)) => next,
            Some(Err(error)) => {
                return Err(self.syntax_error(&error));
            }
            None => return Err(ErrorKind::Syntax("unexpected end".to_owned()).at(self.origin)),
        };
        let bytes = span.byte_range().unwrap_or_default();
        Ok(LocatedEvent {
            event,
            position: self.position(&span.start),
            bytes: self.segment.start + bytes.start..self.segment.start + bytes.end,
        })
    }

    fn syntax_error(&self, error: &ScanError) -> Error {
        let position = self.position(error.marker());
        let mut message = error.info();
        // Text that was copied from a web page looks correct, and fails on a later line.
        let mut lines = self.text.lines().take(position.line as usize);
        if let Some(index) = lines.position(|line| line.contains('\u{a0}')) {
            let line = index + 1;
            message += &format!("; line {line} has a no-break space: replace it with a space");
        }
        ErrorKind::Syntax(message).at(position)
    }

    fn position(&self, marker: &Marker) -> Position {
        let Position { line, column } = Position::of(marker);
        let indent = if line == 1 { self.origin.column - 1 } else { 0 };
        Position {
            line: line.saturating_add(self.origin.line - 1),
            column: column.saturating_add(indent),
        }
    }
}

/// Returns the offset of the second object if a text starts with two JSON objects in a row.
fn leading_json_object(text: &str) -> Option<usize> {
    if !text.trim_start().starts_with('{') {
        return None;
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let rest = text[values.byte_offset()..].trim_start();
    rest.starts_with('{').then(|| text.len() - rest.len())
}
