//! Tests of the tracer that a stream adds to Envoy's listeners.

use super::*;

const SETTINGS: &str = "{tracing: {collector: {name: api, namespace: shop, port: 80}}}";

fn envoy_fixture() -> Fixture {
    let log = envoy::tests::mesh();
    let identity = "spiffe://test.mesh/ns/shop/sa/envoy";
    let mut fixture = Fixture::with_dialect(Dialect::Envoy, log, "web-4", identity);
    fixture.request(TypeUrl::Cluster, &[]);
    fixture.request(TypeUrl::Listener, &[]);
    fixture.drain();
    fixture
}

/// Checks whether the pending responses contain each of these changes.
#[track_caller]
fn check_sent(fixture: &mut Fixture, expected: &[(&str, bool)]) {
    let sent = fixture.drain().join("\n");
    for (change, is_sent) in expected {
        assert_eq!(sent.contains(*change), *is_sent, "{change} in {sent}");
    }
}

#[test]
fn listeners_follow_the_settings_and_the_name_of_the_workload() {
    let mut fixture = envoy_fixture();
    let shared = format!("+out/{}:80", fixture.vip("api"));
    let listeners = |is_sent| [("+in/shop/web-4", is_sent), (shared.as_str(), is_sent)];
    let set_label = |fixture: &mut Fixture, label: &str| {
        let workload = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{name: web-4, namespace: shop, labels: {{{label}}}}}\nspec: {{}}\n"
        );
        fixture.log.put(&workload).into_result().unwrap();
        fixture.publish();
    };
    fixture.set_settings(SETTINGS);
    let [inbound, outbound] = listeners(true);
    check_sent(
        &mut fixture,
        &[inbound, outbound, ("+shop/api:80/otlp", true)],
    );
    set_label(&mut fixture, "team: a");
    check_sent(&mut fixture, &listeners(false));
    set_label(&mut fixture, "app.kubernetes.io/name: store");
    check_sent(&mut fixture, &listeners(true));
    fixture.set_settings("{}");
    check_sent(&mut fixture, &listeners(true));
}

/// Such an Envoy would NACK every listener.
#[test]
fn older_envoy_gets_no_tracer() {
    let mut fixture = envoy_fixture();
    fixture.set_settings(SETTINGS);
    let name: Arc<str> = format!("out/{}:80", fixture.vip("api")).into();
    let is_traced = |is_recent| {
        let client = ClientIdentity {
            supports_access_log: is_recent,
            ..fixture.session.client().clone()
        };
        let published = fixture.cache.published();
        let view = ClientView::new(&fixture.cache, &published, &client);
        let sent = view.get(TypeUrl::Listener, &name).unwrap();
        let shared = view.get_untraced(TypeUrl::Listener, &name).unwrap();
        sent.resource.version() != shared.resource.version()
    };
    assert_eq!([true, false].map(is_traced), [true, false]);
}
