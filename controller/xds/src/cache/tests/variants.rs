//! Tests that a cached shared resource never hides the variant of a client.

use super::*;

const WEB: &str = "apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: shop}\nspec:
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080, appProtocol: http}
  - {name: any, port: 81, targetPort: 8080, appProtocol: http}";

const OWN_BACKEND: &str = "apiVersion: maille.dev/v1alpha1
kind: ExternalService
metadata: {name: partner, namespace: shop}
spec: {hosts: [partner.test], ports: [{port: 80, appProtocol: http}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: partner, namespace: shop}
spec:
  parentRefs: [{kind: Service, name: web, port: 81}]
  rules:
  - matches: [{path: {value: /partner}}]
    backendRefs: [{group: maille.dev, kind: ExternalService, name: partner, port: 80}]";

/// Checks that a client in `namespace` gets a variant of `shop/web:81` once `manifest` is applied.
fn check_variant(manifest: &str, dialect: Dialect, kind: TypeUrl, namespace: &str) {
    let client = ClientContext {
        namespace,
        locality: "eu/b",
    };
    let scope = Scope::stable(dialect);
    let name = "shop/web:81".into();
    let has_variant = |cache: &ResourceCache| {
        let published = cache.published();
        let shared = cache.get(scope, &published, kind, &name).unwrap();
        let own = cache.get_for(client, scope, &published, kind, &name);
        own.unwrap().resource.version() != shared.resource.version()
    };
    let mut log = sample();
    // The client's zone needs a healthy endpoint.
    let recovery = Step::Health {
        workload: 2,
        generation: 1,
        health: 1,
    };
    apply_step(&mut log, &recovery);
    log.run(puts(WEB)).into_result().unwrap();
    let cache = ResourceCache::new(&log.state);
    assert!(!has_variant(&cache));
    log.run(puts(manifest)).into_result().unwrap();
    cache.publish(&log.state);
    assert!(has_variant(&cache), "{manifest}");
}

#[test]
fn a_preference_for_near_endpoints_reaches_cached_clients() {
    let manifest = format!("{WEB}\n  trafficDistribution: PreferSameZone");
    check_variant(&manifest, Dialect::Native, TypeUrl::Endpoints, "shop");
}

#[test]
fn a_consumer_route_reaches_cached_clients() {
    check_variant(EXTRA_MANIFESTS[0], Dialect::Native, TypeUrl::Route, "desk");
}

#[test]
fn a_backend_for_one_namespace_reaches_its_cached_clients() {
    check_variant(OWN_BACKEND, Dialect::Envoy, TypeUrl::Route, "shop");
}
