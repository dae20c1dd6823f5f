//! Tests of what a revocation changes, and leaves unchanged, in each dialect.
#![allow(clippy::unwrap_used)]

use std::fmt::Write;

use prost::Message;
use xds_api::envoy::config::core::v3::TypedExtensionConfig;
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac as HttpRbac;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, secret};
use xds_api::maille::v1::Revoked;
use xds_api::type_url::TypeUrl;

use crate::scope::Dialect;
use crate::translate::{envoy, translate};
use controller_model::command::Unrevoke;
use controller_model::testing::{TestLog, instance};
use controller_model::{Command, Name, Revocation};

const WEB: &str = "spiffe://test.mesh/ns/shop/sa/web";
const GUEST: &str = "spiffe://test.mesh/ns/shop/sa/guest";
const SERVER_LISTENER: &str = "serve/shop/api-1/0.0.0.0:8080";

/// Returns the Envoy test mesh, plus a gRPC server.
fn mesh() -> TestLog {
    let mut log = envoy::tests::mesh();
    let mut server = instance("api-1", 1);
    server.name = Name::new("shop", "api-1");
    server.labels = [("app".to_owned(), "api".to_owned())].into();
    server.mesh = 3;
    log.run(Command::Register(server)).into_result().unwrap();
    log
}

fn revoke(log: &mut TestLog, subject: &str, identity: &str) {
    let revocation = Revocation {
        subject: subject.to_owned(),
        spiffe_id: identity.to_owned(),
        reason: "stolen".to_owned(),
        expires_at: if subject == identity {
            0
        } else {
            1_900_000_000
        },
        ..Revocation::default()
    };
    log.run(Command::Revoke(revocation)).into_result().unwrap();
}

fn unrevoke(log: &mut TestLog, subject: &str) {
    let subject = subject.to_owned();
    log.run(Command::Unrevoke(Unrevoke { subject }))
        .into_result()
        .unwrap();
}

fn decode_resource<M: Message + Default>(
    log: &TestLog,
    dialect: Dialect,
    kind: TypeUrl,
    name: &str,
) -> M {
    let found = translate(dialect, log.state.mesh(), kind, &name.into(), None).unwrap();
    M::decode(found.resource.body().clone()).unwrap()
}

/// Renders the revocation config that each dialect receives.
fn render(log: &TestLog) -> String {
    let mut text = String::new();
    let context = |secret: Secret| match secret.r#type {
        Some(secret::Type::ValidationContext(context)) => context,
        other => panic!("{other:?}"),
    };
    let roots: Secret = decode_resource(log, Dialect::Native, TypeUrl::Secret, "roots/test.mesh");
    let validator = context(roots).custom_validator_config;
    let any = validator.and_then(|item| item.typed_config);
    let revoked = any.map(|any| Revoked::decode(any.value).unwrap());
    writeln!(text, "native: {revoked:#?}").unwrap();

    let deny = "authz/shop/web-4:8080/http/deny";
    let rules: TypedExtensionConfig =
        decode_resource(log, Dialect::Envoy, TypeUrl::Extension, deny);
    let rules = HttpRbac::decode(rules.typed_config.unwrap().value).unwrap();
    let policies = rules.rules.unwrap_or_default().policies.into_iter();
    for (name, policy) in policies.filter(|(name, _)| name.starts_with("revoked")) {
        writeln!(text, "envoy {name}: {policy:?}").unwrap();
    }
    let inbound: Listener =
        decode_resource(log, Dialect::Envoy, TypeUrl::Listener, "in/shop/web-4");
    writeln!(text, "envoy chain: {:?}", inbound.filter_chains[0].metadata).unwrap();
    for name in ["callers/shop/web-4:8080", "peers/shop/web"] {
        let names: Secret = decode_resource(log, Dialect::Envoy, TypeUrl::Secret, name);
        let names = context(names).match_typed_subject_alt_names.into_iter();
        let names: Vec<_> = names
            .map(|item| item.matcher.unwrap().match_pattern.unwrap())
            .collect();
        writeln!(text, "envoy {name}: {names:?}").unwrap();
    }

    let server_listener: Listener =
        decode_resource(log, Dialect::Grpc, TypeUrl::Listener, SERVER_LISTENER);
    let server_listener = format!("{server_listener:?}");
    for policy_name in ["revoked/identities", "revoked/certificates"] {
        writeln!(
            text,
            "grpc {policy_name}: {}",
            server_listener.contains(policy_name)
        )
        .unwrap();
    }
    text
}

#[test]
fn revocations_match_snapshot_in_each_dialect() {
    let mut log = mesh();
    revoke(&mut log, &"ab".repeat(32), WEB);
    revoke(&mut log, &"cd".repeat(32), WEB);
    insta::assert_snapshot!("certificates", render(&log));
    revoke(&mut log, GUEST, GUEST);
    revoke(&mut log, WEB, WEB);
    insta::assert_snapshot!("identities", render(&log));
}

#[test]
fn revoked_administrator_is_not_sent_to_proxies() {
    const ANN: &str = "spiffe://test.mesh/admin/ann";
    let mut log = mesh();
    let before = render(&log);
    revoke(&mut log, ANN, ANN);
    assert_eq!(render(&log), before);
}

/// Envoy closes connections when a filter chain changes, which only a new revocation may cause.
#[test]
fn only_a_new_revocation_changes_envoy_filter_chains() {
    let mut log = mesh();
    let version = |log: &TestLog, dialect: Dialect, kind, name: &str| {
        let found = translate(dialect, log.state.mesh(), kind, &name.into(), None).unwrap();
        found.resource.version().to_string()
    };
    let inbound = |log: &TestLog| version(log, Dialect::Envoy, TypeUrl::Listener, "in/shop/web-4");
    let roots = |log: &TestLog| version(log, Dialect::Native, TypeUrl::Secret, "roots/test.mesh");
    let (before, roots_before) = (inbound(&log), roots(&log));
    revoke(&mut log, GUEST, GUEST);
    let after = inbound(&log);
    assert_ne!(after, before);
    assert_ne!(roots(&log), roots_before);
    // Repeat the revocation, then undo it.
    revoke(&mut log, GUEST, GUEST);
    unrevoke(&mut log, GUEST);
    assert_eq!(inbound(&log), after);
    assert_eq!(roots(&log), roots_before);
    revoke(&mut log, GUEST, GUEST);
    assert_ne!(inbound(&log), after);
}
