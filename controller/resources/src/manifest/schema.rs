//! The schema of each kind, derived from its type in `model::kinds`. The same schemas validate
//! manifests and generate the CRDs and the reference.

mod convert;
mod walk;

use std::{collections::BTreeMap, sync::LazyLock};

use schemars::JsonSchema;

use crate::{
    Kind,
    kinds::{Metadata, StringFormat},
};
pub(super) use walk::walk;

/// The description and the `spec` of each kind.
static KINDS: LazyLock<BTreeMap<Kind, (String, Shape)>> = LazyLock::new(|| {
    let derive = |kind: Kind| (kind, convert::root(|generator| kind.json_schema(generator)));
    Kind::ALL.map(derive).into()
});

/// The schema of every object's `metadata`.
pub static METADATA: LazyLock<Shape> = LazyLock::new(|| convert::root(Metadata::json_schema).1);

/// Returns a short description of a kind.
pub fn description(kind: Kind) -> &'static str {
    &KINDS[&kind].0
}

/// Returns the schema of a kind's `spec`.
pub fn spec(kind: Kind) -> &'static Shape {
    &KINDS[&kind].1
}

/// The schema of a value.
#[derive(Debug, PartialEq, Eq)]
pub enum Shape {
    /// An object with named fields.
    Object(Vec<Field>),
    /// An object whose `type` selects the one variant field that must be set, as (tag, field)
    /// pairs.
    Tagged(Vec<Field>, Vec<(String, String)>),
    /// A list with a minimum length.
    List(Box<Shape>, usize),
    /// A map, with the formats of its keys and values.
    Map(StringFormat, StringFormat),
    /// A string with a format.
    Text(StringFormat),
    /// `true` or `false`.
    Bool,
    /// An integer within inclusive bounds.
    Integer(i128, i128),
    /// One of these strings.
    Enum(Vec<String>),
    /// A duration, such as `10s`, `1h30m` or `250ms`.
    Duration,
    /// A port number or name.
    PortRef,
    /// A retry condition: one of these strings, or a status code.
    RetryOn(Vec<String>),
}

impl Shape {
    /// Returns the fields of an object, or of the objects in a list.
    pub fn fields(&self) -> &[Field] {
        match self {
            Self::Object(fields) | Self::Tagged(fields, _) => fields,
            Self::List(item, _) => item.fields(),
            _ => &[],
        }
    }

    /// Returns the field with this name.
    pub(crate) fn field(&self, name: &str) -> Option<&Field> {
        self.fields().iter().find(|field| field.name == name)
    }

    /// Returns the shape at a dotted path, which passes through lists. Panics if there is none.
    pub(super) fn at(&self, path: &str) -> &Self {
        path.split('.').fold(self, |shape, name| {
            let field = shape
                .field(name)
                .unwrap_or_else(|| panic!("no field {path}"));
            match &field.shape {
                Self::List(item, _) => item,
                shape => shape,
            }
        })
    }
}

/// A field of an object.
#[derive(Debug, PartialEq, Eq)]
pub struct Field {
    /// The field's name in manifests.
    pub name: String,
    /// The schema of its value.
    pub shape: Shape,
    /// Whether it is required, or else its default.
    pub presence: Presence,
    /// The description for users.
    pub doc: String,
}

impl Field {
    /// Returns the key that YAML 1.1 produces for this name if it is unquoted: `on` becomes `true`.
    pub(super) fn yaml_1_1_alias(&self) -> Option<&'static str> {
        (self.name == "on").then_some("true")
    }
}

/// Whether a field is required.
#[derive(Debug, PartialEq, Eq)]
pub enum Presence {
    /// The field must be set.
    Required,
    /// The field is optional, with this description of its default.
    Optional(String),
}

/// A longer word cannot be a misspelling of a known name. This bounds the quadratic edit distance.
pub(super) const MAX_WORD_LEN: usize = 64;

/// Returns the closest known word, if it is close enough to be the intended one.
pub(super) fn suggest<'a>(word: &str, known: &'a [impl AsRef<str>]) -> Option<&'a str> {
    if word.len() > MAX_WORD_LEN {
        return None;
    }
    let lower = word.to_lowercase();
    let candidate = known
        .iter()
        .map(AsRef::<str>::as_ref)
        .map(|known| (strsim::levenshtein(&lower, &known.to_lowercase()), known));
    let (distance, candidate) = candidate.min_by_key(|(distance, _)| *distance)?;
    (distance <= 2.min(word.len() / 2).max(1)).then_some(candidate)
}

pub(super) fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}
