//! A document as a tree of values with their positions.

use std::{collections::HashSet, ops::Range};

use granit_parser::Marker;

use super::{Error, ErrorKind, scalar};

/// A line and a column, both counted from 1. Line 0 means that the position is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct Position {
    pub line: u32,
    pub column: u32,
}

impl Position {
    pub(super) const START: Self = Self { line: 1, column: 1 };

    pub(super) fn of(marker: &Marker) -> Self {
        Self {
            line: narrow(marker.line()),
            column: narrow(marker.col() + 1),
        }
    }

    /// Returns the position after a text that starts here.
    pub(super) fn after(self, text: &str) -> Self {
        let (column, last) = text
            .rsplit_once('\n')
            .map_or((self.column, text), |(_, last)| (1, last));
        Self {
            line: self.line.saturating_add(narrow(text.matches('\n').count())),
            column: column.saturating_add(narrow(last.chars().count())),
        }
    }
}

/// A range of bytes in the parsed text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    start: u32,
    end: u32,
}

impl Span {
    /// Returns the range, to index the text with.
    pub const fn range(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }

    /// Returns whether `inner` lies within this span.
    pub const fn contains(self, inner: Self) -> bool {
        self.start <= inner.start && inner.end <= self.end
    }
}

impl From<Range<usize>> for Span {
    fn from(range: Range<usize>) -> Self {
        Self {
            start: narrow(range.start),
            end: narrow(range.end),
        }
    }
}

fn narrow(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// A value with its position in the text.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// The value. An alias is replaced by a copy of its target.
    pub value: Value,
    /// The position of the value, or of the alias that stands for it.
    pub position: Position,
    /// The bytes that define the value. For an alias, these are the bytes of its target.
    pub span: Span,
    /// The notation of the value.
    pub style: Style,
}

/// The content of a [`Node`].
#[derive(Clone, Debug, Default)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    /// The entries in the order of the text, including duplicate keys.
    Map(Vec<(Key, Node)>),
}

/// The notation of a [`Node`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// A scalar that is quoted, tagged or written as a block.
    #[default]
    Quoted,
    /// Any other scalar.
    Plain,
    /// A list or a map that is structured by indentation.
    Block,
    /// A list or a map in brackets, as in JSON.
    Flow,
}

/// The key of an entry in a map.
#[derive(Clone, Debug, Default)]
pub struct Key {
    /// The key as text, even if it looks like a number or a boolean.
    pub name: String,
    /// The position of the key.
    pub position: Position,
    /// The bytes of the whole entry, from the key to the end of the value or its alias.
    pub entry: Span,
    /// Whether this is the merge key `<<`. [`Node::merged`] replaces such entries.
    pub is_merge: bool,
}

impl Node {
    /// Returns the entries of a map, and nothing for any other value.
    pub fn entries(&self) -> &[(Key, Self)] {
        match &self.value {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the value of the first entry with this key.
    pub fn get(&self, name: &str) -> Option<&Self> {
        let (_, node) = self.entries().iter().find(|(key, _)| key.name == name)?;
        Some(node)
    }

    /// Returns the value of the first entry with this key, to change it.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Self> {
        let Value::Map(entries) = &mut self.value else {
            return None;
        };
        let (_, node) = entries.iter_mut().find(|(key, _)| key.name == name)?;
        Some(node)
    }

    /// Returns the content of a string.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns a boolean, including YAML 1.1's `yes`, `no`, `on` and `off` without quotes.
    pub fn boolean(&self) -> Option<bool> {
        match &self.value {
            Value::Bool(value) => Some(*value),
            Value::Text(text) if self.style == Style::Plain => scalar::legacy_boolean(text),
            _ => None,
        }
    }

    /// Returns whether the value is null or left empty.
    pub const fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Returns whether nothing follows the key, not even `null` or `~`.
    pub const fn is_omitted(&self) -> bool {
        self.is_null() && self.span.start == self.span.end
    }

    /// Converts a [merged](Self::merged) node as `kubectl` would. The last duplicate key wins.
    pub fn to_json(&self) -> serde_json::Value {
        match &self.value {
            Value::Null => serde_json::Value::Null,
            Value::Bool(value) => (*value).into(),
            Value::Integer(value) => (*value).into(),
            Value::Float(value) => (*value).into(),
            Value::Text(text) => self
                .boolean()
                .map_or_else(|| text.as_str().into(), Into::into),
            Value::List(items) => items.iter().map(Self::to_json).collect(),
            Value::Map(entries) => entries
                .iter()
                .map(|(key, node)| (key.name.as_str(), node.to_json()))
                .collect(),
        }
    }

    /// Resolves all merge keys. A map's own entries win over merged ones, and earlier merged maps
    /// win over later ones.
    #[must_use]
    pub fn merged(mut self) -> Self {
        self.value = match self.value {
            Value::List(items) => Value::List(items.into_iter().map(Self::merged).collect()),
            Value::Map(entries) => Value::Map(merge(entries)),
            scalar => scalar,
        };
        self
    }

    /// Fails at the first key that appears twice in one map.
    pub fn reject_duplicate_keys(&self) -> Result<(), Error> {
        if let Value::List(items) = &self.value {
            return items.iter().try_for_each(Self::reject_duplicate_keys);
        }
        let mut seen = HashSet::new();
        self.entries().iter().try_for_each(|(key, node)| {
            if !seen.insert(&key.name) {
                return Err(ErrorKind::DuplicateKey(key.name.clone()).at(key.position));
            }
            node.reject_duplicate_keys()
        })
    }
}

fn merge(entries: Vec<(Key, Node)>) -> Vec<(Key, Node)> {
    let entries = entries.into_iter().map(|(key, node)| (key, node.merged()));
    let mut entries: Vec<_> = entries.collect();
    let merges: Vec<_> = entries.extract_if(.., |(key, _)| key.is_merge).collect();
    if merges.is_empty() {
        return entries;
    }
    let mut seen: HashSet<String> = entries.iter().map(|(key, _)| key.name.clone()).collect();
    let sources = merges.into_iter().flat_map(|(_, node)| match node.value {
        Value::List(maps) => maps,
        _ => vec![node],
    });
    for source in sources {
        if let Value::Map(more) = source.value {
            let is_new = |(key, _): &(Key, Node)| seen.insert(key.name.clone());
            entries.extend(more.into_iter().filter(is_new));
        }
    }
    entries
}
