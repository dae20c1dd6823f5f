//! A native proxy can tell a default connect timeout from a configured one.

use serde_json::{Value, json};
use xds_api::envoy::config::core::v3::Metadata;
use xds_api::maille::v1::{Destination, EndpointExtra};

use super::capabilities::manifest;
use super::*;
use controller_model::peering::UpdateLink;
use controller_model::testing::peering::{peering, remote, update_link};
use controller_model::testing::service;

const WEB: &str = "default/web:80";

fn log_with(objects: &str) -> TestLog {
    let mut log = TestLog::new();
    log.put(&(service("web") + objects)).into_result().unwrap();
    log
}

fn get<M: Message + Default>(log: &TestLog, dialect: Dialect, kind: TypeUrl, name: &str) -> M {
    let found = translate(dialect, log.state.mesh(), kind, &name.into(), None).unwrap();
    M::decode(found.resource.body().clone()).unwrap()
}

fn extension<M: Message + Default>(metadata: Option<Metadata>) -> M {
    let entries = metadata.unwrap().typed_filter_metadata;
    M::decode(entries["maille.v1"].value.clone()).unwrap()
}

#[test]
fn only_the_default_is_extended_for_the_last_attempt() {
    let check = |objects: &str, name: &str, expected: Option<i64>| {
        let log = log_with(objects);
        let [native, envoy] = [Dialect::Native, Dialect::Envoy]
            .map(|dialect| get::<Cluster>(&log, dialect, TypeUrl::Cluster, name));
        assert_eq!(native.connect_timeout.unwrap().seconds, 1);
        let destination: Destination = extension(native.metadata);
        let seconds = destination.last_connect_timeout.map(|last| last.seconds);
        assert_eq!(seconds, expected, "{objects}");
        assert_eq!(envoy.connect_timeout.unwrap().seconds, 1);
        assert_eq!(envoy.metadata, None);
    };
    let web = |kind, spec| manifest(kind, ("default", "web"), spec);
    check("", WEB, Some(10));
    let external = "hosts: [web.test], ports: [{port: 80, appProtocol: http}]";
    check(
        &web(Kind::ExternalService, external),
        "default/web.external:80",
        Some(10),
    );
    let policy = "targetRef: {name: web}, connectTimeout: 1s";
    check(&web(Kind::TrafficPolicy, policy), WEB, None);
    let defaults = "defaults: {connectTimeout: 1s}";
    let settings = manifest(Kind::MeshSettings, ("maille-system", "default"), defaults);
    check(&settings, WEB, None);
}

#[test]
fn a_remote_endpoint_reports_whether_its_timeout_is_the_default() {
    let check = |spec: Value, expected: bool| {
        let mut log = log_with(&peering(spec));
        let update = UpdateLink {
            services: vec![remote("default", "web", 80)],
            ..UpdateLink::default()
        };
        update_link(&mut log, update);
        let name = "default/web.clusterset:80";
        let found: ClusterLoadAssignment = get(&log, Dialect::Native, TypeUrl::Endpoints, name);
        let endpoint = &found.endpoints[0].lb_endpoints[0];
        let extra: EndpointExtra = extension(endpoint.metadata.clone());
        assert_eq!(extra.remote.unwrap().is_timeout_default, expected);
    };
    check(json!({}), true);
    check(json!({"connectTimeout": "2s"}), false);
}
