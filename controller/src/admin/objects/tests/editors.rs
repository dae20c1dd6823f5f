//! Tests of what the editor of one namespace can do to the others.

use super::*;
use controller_model::testing::upgrade::member;

fn in_desk(kind: Kind, spec: &str) -> String {
    let version = kind.api_version();
    format!(
        "{{apiVersion: {version}, kind: {kind}, metadata: {{name: x, namespace: desk}}, spec: {{{spec}}}}}"
    )
}

#[tokio::test]
async fn only_an_administrator_can_publish_a_host_local_address() {
    let workload = |ip: &str| in_desk(Kind::Workload, &format!("addresses: [10.0.0.1, '{ip}']"));
    let mut fixture = Fixture::new();
    fixture.apply(&workload("127.0.0.1")).await.unwrap();
    fixture.principal = Principal::editor_of("desk");
    fixture.apply(&workload("10.0.0.2")).await.unwrap();
    let addresses = "127.0.0.1 127.1.2.3 ::1 ::ffff:127.0.0.1 ::ffff:0.0.0.0 0.0.0.1 169.254.7.7 \
        fe80::7 64:ff9b::169.254.7.7 fd00:ec2::254";
    for address in addresses.split(' ') {
        let error = fixture.apply(&workload(address)).await.unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "{address}");
    }
}

#[tokio::test]
async fn an_editor_cannot_finalize_an_upgrade() {
    let mut fixture = Fixture::at_level(xds_api::node::LEVEL - 1);
    fixture.consensus.write(member(1, xds_api::node::LEVEL));
    let policy = in_desk(
        Kind::RateLimitPolicy,
        "targetRef: {name: x}, total: {requests: 5}",
    );
    let policy = policy.replace("desk}", "desk, labels: {maille-test-this-level: a}}");
    let service = in_desk(Kind::Service, "ports: [{port: 80}]");
    let objects = format!("{service}\n---\n{policy}");
    fixture.request(&objects, "", 0, true).await.unwrap();
    fixture.principal = Principal::editor_of("desk");
    let error = fixture.apply(&objects).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied, "{error}");
    assert!(error.message().contains("upgrade finalize"), "{error}");
}

#[tokio::test]
async fn a_reference_from_another_namespace_blocks_no_write() {
    let web = "name: web, namespace: default, port: 80";
    let external = "group: maille.dev, kind: ExternalService, name: web, namespace: default";
    let objects = format!(
        "{}{{apiVersion: maille.dev/v1alpha1, kind: ExternalService, metadata: {{name: web}}, spec: {{hosts: [a.test], ports: [{{port: 80, appProtocol: http}}]}}}}",
        service("web")
    );
    for (target, kind, spec) in [
        (
            "Service",
            Kind::Workload,
            format!("upstreams: [{{listen: '127.0.0.1:81', service: {{{web}}}}}]"),
        ),
        (
            "Service",
            Kind::HttpRoute,
            format!(
                "parentRefs: [{{kind: Service, {web}}}], rules: [{{backendRefs: [{{{web}}}]}}]"
            ),
        ),
        (
            "ExternalService",
            Kind::HttpRoute,
            format!("parentRefs: [{{{external}}}], rules: [{{}}]"),
        ),
    ] {
        let mut fixture = Fixture::new();
        fixture.apply(&objects).await.unwrap();
        fixture.apply(&in_desk(kind, &spec)).await.unwrap();
        fixture.principal = Principal::editor_of("default");
        let check = |warnings: &[String]| {
            let text = warnings.join("\n");
            assert!(text.contains("other namespaces refer to"), "{spec}: {text}");
            assert!(!text.contains("desk"), "{text}");
        };
        if target == "Service" {
            let moved = service("web").replace("port: 80,", "port: 81,");
            check(&fixture.apply(&moved).await.unwrap().warnings);
            fixture.apply(&service("web")).await.unwrap();
        }
        check(&fixture.delete(target, "web").await.unwrap().warnings);
        let state = fixture.consensus.current();
        let faults = view::object_faults(state.mesh(), |key| key.name.namespace == "desk");
        assert!(faults[0].message.contains("does not exist"), "{faults:?}");
        let request = api::GetRequest {
            kind: kind.name().to_owned(),
            namespace: "desk".to_owned(),
            ..Default::default()
        };
        let listed = fixture.objects.get(request).await.unwrap().objects;
        assert!(listed[0].json.contains("does not exist"), "{listed:?}");
    }
}

#[tokio::test]
async fn a_match_that_a_shared_gateway_would_reject_is_not_stored() {
    let (fixture, long) = (Fixture::new(), "a".repeat(70_000));
    let nested = format!("{}a{}", "(?:".repeat(250), ")".repeat(250));
    let regex = "type: RegularExpression";
    for (kind, condition) in [
        (
            Kind::HttpRoute,
            format!("headers: [{{name: {long}, value: a}}]"),
        ),
        (Kind::HttpRoute, format!("path: {{value: /{long}}}")),
        (
            Kind::HttpRoute,
            format!("path: {{{regex}, value: '(?x)/a#'}}"),
        ),
        (
            Kind::HttpRoute,
            format!("path: {{{regex}, value: '{nested}'}}"),
        ),
        (
            Kind::GrpcRoute,
            format!("method: {{{regex}, service: '(?P<a>a)', method: '(?P<a>a)'}}"),
        ),
        (
            Kind::GrpcRoute,
            format!(r"method: {{{regex}, service: '\Qa'}}"),
        ),
    ] {
        let spec = format!("parentRefs: [{{name: edge}}], rules: [{{matches: [{{{condition}}}]}}]");
        let error = fixture.apply(&in_desk(kind, &spec)).await.unwrap_err();
        assert!(error.message().contains("matches[0]"), "{error}");
    }
}
