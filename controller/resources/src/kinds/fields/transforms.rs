//! The `schemars` transforms that the declarations of kinds use.

use schemars::Schema;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor, value::Error};
use serde_json::json;

use crate::kinds::StringFormat;

/// Marks a map as Kubernetes labels.
pub(in crate::kinds) fn labels(schema: &mut Schema) {
    schema.insert("keyFormat".to_owned(), json!(StringFormat::LabelKey));
    schema.insert("format".to_owned(), json!(StringFormat::LabelValue));
}

/// Records the order in which a struct declares its fields, for the reference and for messages.
///
/// `schemars` sorts properties by name. Its `preserve_order` feature is no alternative, because it
/// changes the key order of every `serde_json::Value` in the workspace.
pub(in crate::kinds) fn ordered<T: DeserializeOwned>(schema: &mut Schema) {
    let mut names: &[&str] = &[];
    // This always fails, after serde has passed the names.
    let _ = T::deserialize(FieldNames(&mut names));
    schema.insert("order".to_owned(), json!(names));
}

/// A deserializer that only captures the field names of a struct.
struct FieldNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no input"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
