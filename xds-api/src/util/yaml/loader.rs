//! Builds the tree of one document from the parser's events, within the budget.

use std::{borrow::Cow, collections::HashMap};

use granit_parser::{Event, ScalarStyle, StructureStyle, Tag};

use super::{
    Budget, Document, Error, ErrorKind, Key, MAX_DEPTH, Node, Position, Span, Style, Value,
    budget::VALUE_BYTES,
    documents::{Events, LocatedEvent},
    scalar,
};

/// A value with an anchor, and the cost of copying it.
#[derive(Debug)]
pub(super) struct Anchor {
    pub(super) node: Node,
    bytes: usize,
    height: usize,
}

pub(super) struct Loader<'a, 'text> {
    events: &'a mut Events<'text>,
    budget: &'a mut Budget,
    anchors: HashMap<usize, Anchor>,
    aliases: Vec<(Span, usize)>,
    unknown_tag: Option<Position>,
    /// The end of the last value. The parser only notices the end of a block at the next token.
    end: usize,
}

impl<'a, 'text> Loader<'a, 'text> {
    pub(super) fn new(events: &'a mut Events<'text>, budget: &'a mut Budget) -> Self {
        Self {
            events,
            budget,
            anchors: HashMap::new(),
            aliases: Vec::new(),
            unknown_tag: None,
            end: 0,
        }
    }

    /// Loads a document whose start event has been consumed.
    pub(super) fn document(mut self) -> Result<Document, Error> {
        let first = self.events.next_event()?;
        let root = self.node(first, 0)?;
        let end = self.events.next_event()?.bytes.start.max(self.end);
        Ok(Document {
            root,
            end,
            anchors: self.anchors,
            aliases: self.aliases,
            unknown_tag: self.unknown_tag,
        })
    }

    fn node(&mut self, first: LocatedEvent<'text>, depth: usize) -> Result<Node, Error> {
        let (position, mut start) = (first.position, first.bytes.start);
        if depth > MAX_DEPTH {
            return Err(ErrorKind::TooDeep.at(position));
        }
        self.charge(VALUE_BYTES, position)?;
        let anchor = first.event.anchor_id();
        let (value, style) = match first.event {
            Event::Scalar {
                value: text,
                style,
                tag,
                ..
            } => {
                self.charge(text.len(), position)?;
                // The parser reports an omitted value at a neighbouring token.
                if style.is_omitted() {
                    start = self.end;
                } else {
                    self.end = first.bytes.end;
                }
                self.scalar(text, style, tag.as_deref(), position)
            }
            Event::SequenceStart { style, tag, .. } => {
                self.check_tag(tag.as_deref(), "seq", position);
                (self.list(style, depth)?, style_of(style))
            }
            Event::MappingStart { style, tag, .. } => {
                self.check_tag(tag.as_deref(), "map", position);
                (self.map(style, depth)?, style_of(style))
            }
            Event::Alias { anchor_id, .. } => {
                return self.alias(anchor_id, first.bytes.into(), position, depth);
            }
            _ => return Err(ErrorKind::Syntax("expected a value".to_owned()).at(position)),
        };
        let node = Node {
            value,
            position,
            span: (start..self.end.max(start)).into(),
            style,
        };
        if let Some(id) = anchor {
            let (bytes, height) = measure(&node);
            self.charge(bytes, position)?;
            let node = node.clone();
            self.anchors.insert(
                id,
                Anchor {
                    node,
                    bytes,
                    height,
                },
            );
        }
        Ok(node)
    }

    fn scalar(
        &mut self,
        text: Cow<'_, str>,
        style: ScalarStyle,
        tag: Option<&Tag>,
        position: Position,
    ) -> (Value, Style) {
        if let Some(tag) = tag {
            let name = tag.suffix_in_namespace("tag:yaml.org,2002:");
            if let Some(value) = name.and_then(|name| scalar::tagged(&name, &text)) {
                return (value, Style::Quoted);
            }
            self.unknown_tag.get_or_insert(position);
        } else if style.is_plain() {
            return (scalar::plain(text), Style::Plain);
        }
        (Value::Text(text.into_owned()), Style::Quoted)
    }

    fn check_tag(&mut self, tag: Option<&Tag>, expected: &str, position: Position) {
        if tag.is_some_and(|tag| !tag.is_yaml_core_schema_tag(expected)) {
            self.unknown_tag.get_or_insert(position);
        }
    }

    fn alias(&mut self, id: usize, span: Span, at: Position, depth: usize) -> Result<Node, Error> {
        let anchor = self.anchors.get(&id);
        let anchor = anchor.ok_or(ErrorKind::RecursiveAlias.at(at))?;
        if depth + anchor.height > MAX_DEPTH {
            return Err(ErrorKind::TooDeep.at(at));
        }
        let charged = self.budget.charge(anchor.bytes);
        charged.map_err(|kind| kind.at(at))?;
        self.aliases.push((span, id));
        self.end = span.range().end;
        Ok(Node {
            position: at,
            ..anchor.node.clone()
        })
    }

    fn list(&mut self, style: StructureStyle, depth: usize) -> Result<Value, Error> {
        let mut items = Vec::new();
        while let Some(first) = self.next_item(style)? {
            items.push(self.node(first, depth + 1)?);
        }
        items.shrink_to_fit();
        Ok(Value::List(items))
    }

    fn map(&mut self, style: StructureStyle, depth: usize) -> Result<Value, Error> {
        let mut entries = Vec::new();
        while let Some(first) = self.next_item(style)? {
            let (position, start) = (first.position, first.bytes.start);
            let key = self.node(first, depth + 1)?;
            let is_merge = key.style == Style::Plain && key.text() == Some("<<");
            let name = match key.value {
                Value::Text(name) => name,
                Value::List(_) | Value::Map(_) => return Err(ErrorKind::ComplexKey.at(position)),
                _ => self.events.source(key.span).to_owned(),
            };
            self.charge(name.len(), position)?;
            let first = self.events.next_event()?;
            let value = self.node(first, depth + 1)?;
            if is_merge && !is_mergeable(&value) {
                return Err(ErrorKind::InvalidMerge.at(position));
            }
            let entry = (start..self.end.max(start)).into();
            entries.push((
                Key {
                    name,
                    position,
                    entry,
                    is_merge,
                },
                value,
            ));
        }
        entries.shrink_to_fit();
        Ok(Value::Map(entries))
    }

    /// Returns the first event of the next item, or `None` at the end of the list or map.
    fn next_item(&mut self, style: StructureStyle) -> Result<Option<LocatedEvent<'text>>, Error> {
        let next = self.events.next_event()?;
        if !matches!(
            next.event,
            Event::SequenceEnd { .. } | Event::MappingEnd { .. }
        ) {
            return Ok(Some(next));
        }
        if style == StructureStyle::Flow {
            self.end = next.bytes.end;
        }
        Ok(None)
    }

    fn charge(&mut self, bytes: usize, position: Position) -> Result<(), Error> {
        self.budget.charge(bytes).map_err(|kind| kind.at(position))
    }
}

const fn style_of(style: StructureStyle) -> Style {
    match style {
        StructureStyle::Flow => Style::Flow,
        _ => Style::Block,
    }
}

fn is_mergeable(node: &Node) -> bool {
    let is_map = |node: &Node| matches!(node.value, Value::Map(_));
    is_map(node) || matches!(&node.value, Value::List(items) if items.iter().all(is_map))
}

/// Returns the memory of a copy of a node, and the number of levels below the node.
fn measure(node: &Node) -> (usize, usize) {
    let add = |(bytes, height): (usize, usize), child: &Node| {
        let (child_bytes, child_height) = measure(child);
        (bytes + child_bytes, height.max(child_height + 1))
    };
    match &node.value {
        Value::Text(text) => (VALUE_BYTES + text.len(), 0),
        Value::List(items) => items.iter().fold((VALUE_BYTES, 0), add),
        _ => node
            .entries()
            .iter()
            .fold((VALUE_BYTES, 0), |(bytes, height), (key, child)| {
                add((bytes + VALUE_BYTES + key.name.len(), height), child)
            }),
    }
}
