//! Converts protobuf messages to JSON or YAML by reflection, with the field names of the protos.

use std::sync::OnceLock;

use cli_core::util::yaml::to_yaml_text;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::Value;
use xds_api::generated::DESCRIPTORS;

/// Decodes a message of type `type_url` into a JSON value.
pub(crate) fn to_value(type_url: &str, bytes: &[u8]) -> Result<Value, String> {
    let name = type_url.rsplit_once('/').map_or(type_url, |(_, name)| name);
    let message = pool()?.get_message_by_name(name);
    let descriptor = message.ok_or_else(|| format!("unknown message type {name}"))?;
    let decoded = DynamicMessage::decode(descriptor, bytes).map_err(|error| error.to_string())?;
    serde_json::to_value(decoded).map_err(|error| error.to_string())
}

/// Decodes a message into YAML. If that fails, returns a YAML comment with the error.
pub(crate) fn to_yaml(type_url: &str, bytes: &[u8]) -> String {
    let text = to_value(type_url, bytes)
        .and_then(|value| to_yaml_text(&value).map_err(|error| error.to_string()));
    text.unwrap_or_else(|error| format!("# {} bytes: {error}\n", bytes.len()))
}

fn pool() -> Result<&'static DescriptorPool, String> {
    static POOL: OnceLock<Result<DescriptorPool, String>> = OnceLock::new();
    let pool = POOL.get_or_init(|| {
        DescriptorPool::decode(DESCRIPTORS)
            .map_err(|error| format!("cannot load the protobuf descriptors: {error}"))
    });
    pool.as_ref().map_err(Clone::clone)
}

#[cfg(test)]
mod tests {
    use prost::{Message, Name};
    use xds_api::generated::envoy::config::core::v3::TypedExtensionConfig;
    use xds_api::generated::envoy::config::endpoint::v3::ClusterLoadAssignment;
    use xds_api::generated::google::protobuf::Any;

    use super::*;

    #[test]
    fn nested_any_is_decoded() {
        let inner = ClusterLoadAssignment {
            cluster_name: "shop/web:80".to_owned(),
            ..Default::default()
        };
        let outer = TypedExtensionConfig {
            name: "x".to_owned(),
            typed_config: Some(Any {
                type_url: ClusterLoadAssignment::type_url(),
                value: inner.encode_to_vec().into(),
            }),
        };
        let text = to_yaml(&TypedExtensionConfig::type_url(), &outer.encode_to_vec());
        insta::assert_snapshot!(text);
        assert!(to_yaml("a/b.C", &[1, 2]).starts_with("# 2 bytes: unknown message type b.C"));
    }
}
