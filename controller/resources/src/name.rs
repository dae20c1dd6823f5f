//! Names of objects and instances.

use std::fmt;

use imbl::OrdMap;

use super::Kind;

/// A namespaced name. Ordered by namespace first, so that a namespace is one range of a table.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct Name {
    /// The namespace.
    #[prost(string, tag = "1")]
    pub namespace: String,
    /// Unique within the namespace.
    #[prost(string, tag = "2")]
    pub name: String,
}

impl Name {
    /// Creates the name `<namespace>/<name>`.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Iterates over the entries of one namespace, in order of name.
pub fn in_namespace<'a, V>(
    table: &'a OrdMap<Name, V>,
    namespace: &str,
) -> impl Iterator<Item = (&'a Name, &'a V)> {
    let entries = table.range(Name::new(namespace, "")..);
    entries.take_while(move |(name, _)| name.namespace == namespace)
}

/// The kind and name of an object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct ObjectKey {
    /// A [`Kind`]. Decoding rejects other values.
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    #[prost(message, required, tag = "2")]
    pub name: Name,
}

impl ObjectKey {
    /// Creates a key.
    pub fn new(kind: Kind, name: Name) -> Self {
        Self {
            kind: kind as i32,
            name,
        }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.name)
    }
}
