//! YAML output of untyped JSON.

use serde_json::Value;

/// Writes a value as YAML. Not generic, so that the serializer is compiled in only one crate.
pub fn to_yaml_text(value: &Value) -> Result<String, serde_saphyr::SerializeError> {
    serde_saphyr::to_string(value)
}
