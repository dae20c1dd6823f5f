//! Tests of the translation of every dialect field, and of the errors for invalid values.
#![allow(clippy::unwrap_used)]

mod clusters;
mod endpoint_lists;
mod gateways;
mod listeners;
mod policies;
mod regular_expressions;
mod route_tables;

use super::{ResourceValue, translate};
use crate::matcher::{PathMatch, StringMatch};
use crate::snapshot::{
    Balancing, EndpointHealth, HashKey, MtlsMode, Pattern, Protocol, RedirectPath, RouteAction,
    RuleAction,
};
use crate::testing::*;
use bytes::Bytes;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use xds_api::envoy::config::cluster::v3 as cds;
use xds_api::envoy::config::core::v3 as base;
use xds_api::envoy::config::endpoint::v3::ClusterLoadAssignment;
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::envoy::config::route::v3 as rds;
use xds_api::envoy::extensions::transport_sockets::tls::v3 as tls;
use xds_api::envoy::r#type::matcher::v3 as matcher;
use xds_api::envoy::r#type::v3::Percent;
use xds_api::google::protobuf::UInt32Value;
use xds_api::maille::v1;
use xds_api::type_url::Served;

const PORT: &str = "shop/api:80";

fn root_certificate() -> rustls::pki_types::CertificateDer<'static> {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    params.self_signed(&key).unwrap().into()
}

fn read<M: Served>(name: &str, message: &M) -> Result<ResourceValue, String> {
    let body = Bytes::from(message.encode_to_vec());
    translate(M::TYPE, &Arc::from(name), &body).map_err(|invalid| invalid.to_string())
}

/// Asserts that the message is rejected with this error.
fn assert_rejected<M: Served>(name: &str, message: &M, expected: &str) {
    assert_eq!(read(name, message).unwrap_err(), expected);
}

#[test]
fn unknown_fields_are_rejected() {
    let mut body = cluster(PORT).encode_to_vec();
    // Field 500, with the varint 1.
    body.extend_from_slice(&[0xa0, 0x1f, 0x01]);
    let name: Arc<str> = PORT.into();
    let kind = xds_api::type_url::TypeUrl::Cluster;
    let error = translate(kind, &name, &body.into())
        .unwrap_err()
        .to_string();
    let expected =
        "Cluster has fields that are unknown to this version (3 bytes); upgrade the proxy";
    assert_eq!(error, expected);
    let error = translate(kind, &name, &Bytes::from_static(&[0xff])).unwrap_err();
    assert!(error.to_string().starts_with("cannot decode Cluster"));
}

#[test]
fn names_must_match_their_resource_type() {
    assert_rejected(
        "x/y",
        &Listener::default(),
        "a listener name must start with `in/`, `host/`, `instances/`, `preload/` or `out/`",
    );
    assert_rejected(
        "other",
        &cluster(PORT),
        "name: \"shop/api:80\" differs from the resource's name \"other\"",
    );
    assert_rejected(
        "keys",
        &secret("keys", ""),
        "name: a secret name must be `roots/<trust domain>`",
    );
}

#[test]
fn roots_are_read_from_pem() {
    let root = root_certificate();
    let pem = xds_api::runtime::pem::certificate(&root);
    let twice = format!("{pem}{pem}");
    let ResourceValue::Roots(found) =
        read("roots/mesh.test", &secret("roots/mesh.test", &twice)).unwrap()
    else {
        panic!("no roots");
    };
    assert_eq!(&*found.trust_domain, "mesh.test");
    assert_eq!(found.certificates, [root.to_vec(), root.to_vec()]);
    let field = "validation_context.trusted_ca.inline_bytes";
    assert_rejected(
        "roots/x",
        &secret("roots/x", ""),
        &format!("{field}: contains no certificate"),
    );
}

#[test]
fn revocations_are_read_with_the_roots() {
    let root = root_certificate();
    let pem = xds_api::runtime::pem::certificate(&root);
    let with = |digest: &'static [u8], name: &str| {
        let mut secret = secret("roots/x", &pem);
        let Some(tls::secret::Type::ValidationContext(context)) = &mut secret.r#type else {
            panic!("{secret:?}")
        };
        let revoked = v1::Revoked {
            certificates: vec![Bytes::from_static(digest)],
            identities: vec!["spiffe://x/ns/shop/sa/web".to_owned()],
        };
        context.custom_validator_config = Some(base::TypedExtensionConfig {
            name: name.to_owned(),
            typed_config: Some(any(&revoked)),
        });
        secret
    };
    let ResourceValue::Roots(found) = read("roots/x", &with(&[7; 32], "maille.v1")).unwrap() else {
        panic!("no roots");
    };
    assert!(found.revoked.contains(&[7; 32], ""));
    assert!(
        found
            .revoked
            .contains(&[8; 32], "spiffe://x/ns/shop/sa/web")
    );
    assert!(
        !found
            .revoked
            .contains(&[8; 32], "spiffe://x/ns/shop/sa/api")
    );
    let field = "validation_context.custom_validator_config";
    let short = format!("{field}.certificates[0]: is not a SHA-256 hash");
    assert_rejected("roots/x", &with(&[7; 31], "maille.v1"), &short);
    let other = format!("{field}.name: is \"other\", expected maille.v1");
    assert_rejected("roots/x", &with(&[7; 32], "other"), &other);
}
