//! Checks that Maille's protos are a subset of Envoy's, with the same numbers, types and labels,
//! and that Envoy's messages decode Maille's encoding.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, ServiceDescriptorProto,
};
use xds_api::server::XdsVariant;
use xds_api::services::Service;

#[path = "against_envoy/golden.rs"]
mod golden;

/// The one field that Maille declares outside Envoy's oneof. `tls.proto` has the reason.
const OUTSIDE_ITS_ONEOF: &str = ".CommonTlsContext.validation_context";

/// All named definitions, as a map from `message.field` to `number label type`.
#[derive(Default)]
struct Definitions(BTreeMap<String, String>);

impl Definitions {
    fn new(files: &[FileDescriptorProto], packages: &[&str]) -> Self {
        let mut definitions = Self::default();
        for file in files {
            if packages.iter().any(|item| file.package().starts_with(item)) {
                definitions.add_file(file);
            }
        }
        definitions
    }

    fn add_file(&mut self, file: &FileDescriptorProto) {
        let package = file.package();
        file.message_type
            .iter()
            .for_each(|item| self.add_message(package, item));
        file.enum_type
            .iter()
            .for_each(|item| self.add_enum(package, item));
        file.service
            .iter()
            .for_each(|item| self.add_service(package, item));
    }

    fn add_message(&mut self, scope: &str, message: &DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        self.0.insert(name.clone(), "message".into());
        for field in &message.field {
            let oneof = field
                .oneof_index
                .filter(|_| !format!("{name}.{}", field.name()).ends_with(OUTSIDE_ITS_ONEOF))
                .map(|index| message.oneof_decl[index as usize].name());
            let definition = format!(
                "{} {:?} {:?} {} {}",
                field.number(),
                Label::try_from(field.label() as i32).unwrap(),
                Type::try_from(field.r#type() as i32).unwrap(),
                field.type_name(),
                oneof.unwrap_or_default(),
            );
            self.0
                .insert(format!("{name}.{}", field.name()), definition);
        }
        message
            .nested_type
            .iter()
            .for_each(|item| self.add_message(&name, item));
        message
            .enum_type
            .iter()
            .for_each(|item| self.add_enum(&name, item));
    }

    fn add_enum(&mut self, scope: &str, item: &EnumDescriptorProto) {
        let name = format!("{scope}.{}", item.name());
        for value in &item.value {
            self.0.insert(
                format!("{name}.{}", value.name()),
                value.number().to_string(),
            );
        }
        self.0.insert(name, "enum".into());
    }

    fn add_service(&mut self, scope: &str, item: &ServiceDescriptorProto) {
        for method in &item.method {
            let definition = format!(
                "{} {} {} {}",
                method.input_type(),
                method.client_streaming(),
                method.output_type(),
                method.server_streaming(),
            );
            self.0.insert(
                format!("{scope}.{}.{}", item.name(), method.name()),
                definition,
            );
        }
    }
}

/// Locates Envoy's protos in the source of the `envoy-types` crate.
fn envoy_protos() -> PathBuf {
    let output = Command::new(env!("CARGO"))
        .args([
            "metadata",
            "--format-version=1",
            "--offline",
            "--filter-platform=host-tuple",
        ])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let manifest = text
        .split('"')
        .map(Path::new)
        .find(|item| {
            item.file_name() == Some(OsStr::new("Cargo.toml"))
                && item.parent().is_some_and(|dir| {
                    dir.file_name()
                        .is_some_and(|name| name.to_string_lossy().starts_with("envoy-types-"))
                })
        })
        .unwrap_or_else(|| {
            panic!(
                "cargo metadata does not list envoy-types: {}",
                String::from_utf8_lossy(&output.stderr)
            )
        });
    manifest.parent().unwrap().join("proto")
}

/// Envoy's files for the services that `xds_api::services` lists.
const SERVICES: [&str; 7] = [
    "envoy/service/discovery/v3/ads.proto",
    "envoy/service/cluster/v3/cds.proto",
    "envoy/service/endpoint/v3/eds.proto",
    "envoy/service/secret/v3/sds.proto",
    "envoy/service/listener/v3/lds.proto",
    "envoy/service/extension/v3/config_discovery.proto",
    "envoy/service/route/v3/rds.proto",
];

/// Definitions from Envoy 1.40 that an older `envoy-types` lacks. Its own take precedence.
const SINCE_1_36: [(&str, &str); 3] = [
    (
        "envoy.config.common.mutation_rules.v3.HeaderMutation.remove_on_match",
        "3 Optional Message .envoy.config.common.mutation_rules.v3.HeaderMutation.RemoveOnMatch action",
    ),
    (
        "envoy.config.common.mutation_rules.v3.HeaderMutation.RemoveOnMatch",
        "message",
    ),
    (
        "envoy.config.common.mutation_rules.v3.HeaderMutation.RemoveOnMatch.key_matcher",
        "1 Optional Message .envoy.type.matcher.v3.StringMatcher ",
    ),
];

fn our_protos() -> (PathBuf, Vec<PathBuf>) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let mut files = Vec::new();
    let mut dirs = vec![root.join("envoy"), root.join("google")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                files.push(path.strip_prefix(&root).unwrap().to_owned());
            }
        }
    }
    files.sort();
    (root, files)
}

#[test]
fn every_definition_matches_envoy() {
    let (root, mut files) = our_protos();
    let packages = ["envoy", "google"];
    let ours = protox::compile(&files, [&root]).unwrap();
    let ours = Definitions::new(&ours.file, &packages).0;

    let envoy = envoy_protos();
    let includes: Vec<PathBuf> = [
        "data-plane-api",
        "xds",
        "protoc-gen-validate",
        "googleapis",
        "cel-spec",
        "client_model",
        "opentelemetry-proto",
        "ratelimit",
    ]
    .iter()
    .map(|item| envoy.join(item))
    .collect();
    // protox resolves relative names in every package that it has seen, imported or not. The fault
    // filter's package `filters.common` would hide the `common` that this file refers to.
    files.sort_by_key(|file| !file.ends_with("local_rate_limit.proto"));
    let theirs = protox::compile(&files, &includes).unwrap();
    let mut theirs = Definitions::new(&theirs.file, &packages).0;
    for (name, definition) in SINCE_1_36 {
        theirs
            .entry(name.into())
            .or_insert_with(|| definition.into());
    }
    let services = protox::compile(SERVICES, &includes).unwrap();
    let services = Definitions::new(&services.file, &packages).0;

    let streaming = ["Discovery", "DeltaDiscovery"].map(|name| {
        let message = |part: &str| format!(".envoy.service.discovery.v3.{name}{part} true");
        format!("{} {}", message("Request"), message("Response"))
    });
    for service in Service::ALL {
        for (variant, definition) in [XdsVariant::StateOfTheWorld, XdsVariant::Delta]
            .into_iter()
            .zip(&streaming)
        {
            let method = format!("{}.{}", service.name, service.method(variant));
            assert_eq!(services.get(&method), Some(definition), "{method}");
        }
    }

    assert!(
        ours.len() > 250,
        "only {} definitions: the protos were not found",
        ours.len()
    );
    let mismatches: Vec<String> = ours
        .iter()
        .filter(|(name, definition)| theirs.get(*name) != Some(definition))
        .map(|(name, definition)| {
            format!("{name}: ours {definition}, Envoy's {:?}", theirs.get(name))
        })
        .collect();
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
