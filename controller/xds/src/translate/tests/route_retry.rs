//! Tests of the `retry` field of an `HTTPRoute` rule, and of the methods that retries repeat.

use xds_api::maille::v1::RouteRetry;

use super::*;
use crate::translate::finalization::retries::retry_changes;

/// Checks a summary of the retries that a client receives. The port's `TrafficPolicy` has other
/// retries.
#[track_caller]
fn check(retry: &str, dialect: Dialect, expected: &str) {
    let objects = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: web, namespace: shop}}\nspec: {{targetRef: {{name: web}}, retries: {{attempts: 7, on: [5xx], perTryTimeout: 2s}}}}\n---\napiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: web, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{matches: [{{method: POST}}], retry: {{{retry}}}, backendRefs: [{{name: web, port: 80}}]}}]}}\n"
    );
    let mut log = mesh("");
    log.put(&objects).into_result().unwrap();
    let name = "shop/web:80".into();
    let found = translate(dialect, log.state.mesh(), TypeUrl::Route, &name, None).unwrap();
    let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
    let route = &own_routes(&decoded)[0];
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

const ALL: &str = "maille.dev/retry-methods: all";
const IDEMPOTENT: &str = "maille.dev/retry-methods: idempotent";
const RETRIES: &str = "retries: {attempts: 2, on: [gateway-error, 429, unavailable]}";

fn policy(labels: &str, retries: &str) -> String {
    format!(
        "---\n{{apiVersion: maille.dev/v1alpha1, kind: TrafficPolicy,
          metadata: {{name: web, namespace: shop, labels: {{{labels}}}}},
          spec: {{targetRef: {{name: web}}, {retries}}}}}\n"
    )
}

fn settings(labels: &str) -> String {
    format!(
        "---\n{{apiVersion: maille.dev/v1alpha1, kind: MeshSettings,
          metadata: {{name: default, labels: {{{labels}}}}}, spec: {{defaults: {{{RETRIES}}}}}}}\n"
    )
}

fn route(labels: &str, fields: &str) -> String {
    format!(
        "---\n{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute,
          metadata: {{name: web, namespace: shop, labels: {{{labels}}}}},
          spec: {{parentRefs: [{{kind: Service, name: web}}],
                  rules: [{{{fields}, backendRefs: [{{name: web, port: 80}}]}}]}}}}\n"
    )
}

/// Returns the last route of `web`, which is the one that a POST takes.
fn last_route(mesh: &Mesh, dialect: Dialect) -> Route {
    let found = translate(dialect, mesh, TypeUrl::Route, &"shop/web:80".into(), None).unwrap();
    let mut decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
    decoded.virtual_hosts[0].routes.pop().unwrap()
}

fn conditions(route: Route) -> String {
    let Some(Action::Route(action)) = route.action else {
        panic!("{route:?}")
    };
    action.retry_policy.unwrap_or_default().retry_on
}

/// Returns whether the native proxy and Envoy repeat a POST whose connection is reset.
fn repeats_post(mesh: &Mesh) -> bool {
    let configs = last_route(mesh, Dialect::Native).typed_per_filter_config;
    let extension = configs.get("maille.retry");
    let extension = extension.map(|any| RouteRetry::decode(any.value.clone()).unwrap());
    let repeats = !extension.unwrap_or_default().idempotent_only;
    let envoy = conditions(last_route(mesh, Dialect::Envoy));
    let mut tokens = envoy.split(',');
    assert_eq!(
        tokens.any(|it| matches!(it, "gateway-error" | "reset")),
        repeats,
        "{envoy}"
    );
    repeats
}

fn mesh_with(objects: &str) -> TestLog {
    let mut log = TestLog::at_level(5);
    log.put(&format!("{SERVICES}{objects}"))
        .into_result()
        .unwrap();
    log
}

#[test]
fn a_post_is_repeated_only_if_it_is_named_and_finalization_lists_the_rest() {
    let check = |objects: String, repeats: bool, listed: &[&str]| {
        let log = mesh_with(&objects);
        let mesh = log.state.mesh();
        assert!(repeats_post(mesh), "{objects}");
        assert_eq!(repeats_post(&mesh.at_level(6)), repeats, "{objects}");
        let changes = retry_changes(mesh, &|_| true);
        let kinds = Vec::from_iter(changes.iter().map(|key| key.kind().name()));
        assert_eq!(kinds, listed, "{objects}");
        assert!(retry_changes(mesh, &|_| false).is_empty());
    };
    check(policy("", RETRIES), false, &["TrafficPolicy"]);
    check(policy(IDEMPOTENT, RETRIES), false, &[]);
    check(policy(ALL, RETRIES), true, &[]);
    check(settings(""), false, &["MeshSettings"]);
    check(settings(ALL) + &policy("", "timeout: 1s"), true, &[]);
    check(settings(ALL) + &policy(IDEMPOTENT, RETRIES), false, &[]);
    check(route("", "retry: {}"), false, &["HTTPRoute"]);
    check(route(ALL, "retry: {}"), true, &[]);
    check(route("", "matches: [{method: POST}], retry: {}"), true, &[]);
    let post = "matches: [{method: POST}]";
    check(route("", post) + &policy(IDEMPOTENT, RETRIES), false, &[]);
    check(route(ALL, post) + &policy(IDEMPOTENT, RETRIES), false, &[]);

    let safe = mesh_with(&policy(
        "",
        "retries: {attempts: 2, on: [refused-stream, internal]}",
    ));
    assert!(retry_changes(safe.state.mesh(), &|_| true).is_empty());
}

#[test]
fn envoy_and_grpc_keep_unprocessed_requests_and_named_statuses() {
    let check = |objects: String, dialect, expected: &str| {
        let mesh = mesh_with(&objects).state.mesh().at_level(6);
        assert_eq!(
            conditions(last_route(&mesh, dialect)),
            expected,
            "{objects}"
        );
    };
    let narrowed = "connect-failure,refused-stream,reset-before-request,unavailable";
    check(policy("", RETRIES), Dialect::Envoy, narrowed);
    check(policy("", RETRIES), Dialect::Grpc, "unavailable");
    check(route("", "retry: {}"), Dialect::Grpc, "");
    check(route(ALL, "retry: {}"), Dialect::Grpc, "unavailable");
}

#[test]
fn an_invalid_or_misplaced_label_is_reported() {
    let read = |text: &str| controller_model::manifest::read([("test.yaml", text)]);
    assert_eq!(
        read(&policy("maille.dev/retry-methods: POST", RETRIES))
            .problems
            .len(),
        1
    );
    let labelled = format!("name: web, labels: {{{ALL}}},");
    assert_eq!(
        read(&SERVICES.replace("name: web,", &labelled))
            .warnings
            .len(),
        1
    );
}
