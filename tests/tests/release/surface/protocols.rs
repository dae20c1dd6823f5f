//! RPC paths, message fields and enum values, with their numbers.

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use xds_api::generated::DESCRIPTORS;

use super::{Lines, check};

#[test]
fn no_rpc_or_field_is_gone_or_renumbered() -> anyhow::Result<()> {
    let mut lines = Lines::new();
    for file in FileDescriptorSet::decode(DESCRIPTORS)?.file {
        let package = file.package();
        for service in &file.service {
            for method in &service.method {
                let stream = |is_stream| if is_stream { "stream " } else { "" };
                lines.insert(format!(
                    "/{package}.{}/{} ({}{}) {}{}",
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    method.input_type(),
                    stream(method.server_streaming()),
                    method.output_type(),
                ));
            }
        }
        add_types(&mut lines, package, &file.message_type, &file.enum_type);
    }
    check("protocols", &lines)
}

fn add_types(
    lines: &mut Lines,
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
) {
    for message in messages {
        let scope = format!("{scope}.{}", message.name());
        for field in &message.field {
            let (name, number, label) = (field.name(), field.number(), field.label());
            let scalar = field.r#type().as_str_name();
            let kind = field.type_name.as_deref().unwrap_or(scalar);
            lines.insert(format!("{scope}.{name} = {number} {label:?} {kind}"));
        }
        add_types(lines, &scope, &message.nested_type, &message.enum_type);
    }
    for enumeration in enums {
        for value in &enumeration.value {
            let (name, number) = (value.name(), value.number());
            lines.insert(format!("{scope}.{}.{name} = {number}", enumeration.name()));
        }
    }
}
