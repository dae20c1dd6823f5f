//! Tests of who receives a Gateway's resources and keys, and of what a change sends.

use xds_api::gateway::{SHARDS, shard_of};
use xds_api::maille::v1::FetchKeysRequest;

use super::*;
use crate::gateway_keys::requested_certificates;
use controller_model::testing::tls_secret;

const LISTENER: &str = "gateway/shop/edge";
const IDENTITY: &str = "spiffe://test.mesh/ns/shop/sa/edge-maille";
const OBJECTS: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec: {gatewayClassName: maille, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{port: 80, appProtocol: http}]}
";

fn connect(dialect: Dialect, identity: &str) -> Fixture {
    let mut log = TestLog::new();
    log.put(OBJECTS).into_result().unwrap();
    Fixture::with_dialect(dialect, log, "edge-1", identity)
}

#[test]
fn only_a_gateways_identity_gets_its_resources_and_keys() {
    let check = |dialect: Dialect, identity: &str, is_allowed: bool| {
        let fixture = connect(dialect, identity);
        let (client, published) = (fixture.session.client(), fixture.cache.published());
        let view = ClientView::new(&fixture.cache, &published, client);
        for (kind, name) in [
            (TypeUrl::Listener, LISTENER),
            (TypeUrl::Route, "gateway/shop/edge/0"),
        ] {
            let found = view.get(kind, &name.into());
            assert_eq!(found.is_some(), is_allowed, "{name} for {identity}");
        }
        let request = FetchKeysRequest {
            gateway: "edge".to_owned(),
            ..FetchKeysRequest::default()
        };
        let keys = requested_certificates(&published.mesh, client, &request);
        assert_eq!(keys.is_ok(), is_allowed, "keys for {identity}");
    };
    check(Dialect::Native, IDENTITY, true);
    check(Dialect::Envoy, IDENTITY, false);
    check(Dialect::Native, &IDENTITY.replace("edge", "other"), false);
    check(Dialect::Native, &IDENTITY.replace("shop", "bank"), false);
}

#[test]
fn a_new_route_sends_only_its_shard_and_its_backend() {
    let mut fixture = connect(Dialect::Native, IDENTITY);
    fixture.subscribe_as_proxy(&[LISTENER]);
    fixture.drain();
    assert_eq!(fixture.session.resource_count(), 1 + usize::from(SHARDS));
    let route = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}]
  hostnames: [web.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
";
    fixture.log.put(route).into_result().unwrap();
    fixture.publish();
    let shard = format!("RDS +{LISTENER}/{}", shard_of("web.test"));
    let expected = ["CDS +shop/web:80", "EDS +shop/web:80", shard.as_str()];
    assert_eq!(fixture.drain(), expected);
    let published = fixture.cache.published();
    let changes = published.changes_since(published.sequence - 1).unwrap();
    assert_eq!(changes.map(|it| it.key_count()).sum::<usize>(), 1);
}

#[test]
fn a_proxy_gets_only_the_keys_that_its_gateway_uses() {
    let https = |secret: &str| {
        let tls = format!("tls: {{certificateRefs: [{{name: {secret}}}]}}");
        OBJECTS.replace("protocol: HTTP", &format!("protocol: HTTPS, {tls}"))
    };
    let Command::WriteObjects(write) = puts(&https("new")) else {
        panic!("expected a WriteObjects command");
    };
    let check = |max_bucket: u32, expected: &[&str]| {
        let mut fixture = connect(Dialect::Native, IDENTITY);
        let log = &mut fixture.log;
        for name in ["old", "new", "unused"] {
            log.put(&tls_secret("shop", name)).into_result().unwrap();
        }
        log.put(&https("old")).into_result().unwrap();
        let stage = Command::StageObjects(StageObjects {
            write: write.clone(),
            salt: 0,
            max_bucket,
            percent: 50,
        });
        log.run(stage).into_result().unwrap();
        let mesh = log.state.mesh();
        let secrets = mesh.secrets().values();
        let request = FetchKeysRequest {
            node: None,
            gateway: "edge".to_owned(),
            key_ids: secrets.map(|it| it.object.spec.key_id.clone()).collect(),
        };
        let found = requested_certificates(mesh, fixture.session.client(), &request).unwrap();
        let names: Vec<&str> = found.iter().map(|it| it.name.name.as_str()).collect();
        assert_eq!(names, expected);
    };
    let own_bucket = bucket(0, &Name::new("shop", "edge-1"));
    check(own_bucket - 1, &["old"]);
    check(own_bucket, &["old", "new"]);
}
