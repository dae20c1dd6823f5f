//! Tests of the `retry` field of an `HTTPRoute` rule.

use xds_api::maille::v1::RouteRetry;

use super::*;

/// Checks a summary of the retries that a client receives. The port's `TrafficPolicy` has other
/// retries.
#[track_caller]
fn check(retry: &str, dialect: Dialect, expected: &str) {
    let objects = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: web, namespace: shop}}\nspec: {{targetRef: {{name: web}}, retries: {{attempts: 7, on: [5xx], perTryTimeout: 2s}}}}\n---\napiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: web, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{retry: {{{retry}}}, backendRefs: [{{name: web, port: 80}}]}}]}}\n"
    );
    let mut log = mesh("");
    log.put(&objects).into_result().unwrap();
    let name = "shop/web:80".into();
    let found = translate(dialect, log.state.mesh(), TypeUrl::Route, &name, None).unwrap();
    let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
    let route = &decoded.virtual_hosts[0].routes[0];
    let Some(Action::Route(action)) = &route.action else {
        panic!("{route:?}")
    };
    let policy = action.retry_policy.as_ref().unwrap();
    let extension = route.typed_per_filter_config.get("maille.retry");
    let extension = extension.map(|any| RouteRetry::decode(any.value.clone()).unwrap());
    let summary = format!(
        "{} on {} {:?}, per try {:?}, minimum {:?}",
        policy.num_retries.unwrap().value,
        policy.retry_on,
        policy.retriable_status_codes,
        policy.per_try_timeout.map(|limit| limit.seconds),
        extension.map(|retry| retry.min_backoff_millis),
    );
    assert_eq!(summary, expected);
}

#[test]
fn a_rule_replaces_the_retries_of_the_traffic_policy() {
    let full = "codes: [500], attempts: 3, backoff: 100ms";
    let expected = |minimum: &str| {
        format!(
            "3 on connect-failure,refused-stream,reset,retriable-status-codes [500], per try Some(2), minimum {minimum}"
        )
    };
    check(full, Dialect::Native, &expected("Some(100)"));
    check(full, Dialect::Envoy, &expected("None"));
    check(
        full,
        Dialect::Grpc,
        "3 on unavailable [], per try None, minimum None",
    );
    check(
        "",
        Dialect::Native,
        "1 on connect-failure,refused-stream,reset [], per try Some(2), minimum Some(0)",
    );
}
