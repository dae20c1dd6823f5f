//! Lists the objects whose traffic changes when the upgrade is finalized, for the check
//! `finalization` and for `maille upgrade finalize`. Pure.

use std::collections::BTreeSet;

use xds_api::maille::v1 as api;
use xds_api::node::LEVEL;

use controller_model::kinds::gateway::parameters::IMAGE_ANNOTATION;
use controller_model::{Kind, Mesh, ObjectKey};
use controller_review::{EXTENSION_CHANGE, PLAINTEXT_CHANGE, extension_changes, plaintext_changes};
use controller_xds::{
    LOGIN_CHANGE, backend_tls_changes, balancer_changes, fallback_changes, locality_changes,
    login_changes, retry_changes,
};

/// The limit on the objects of each change.
const MAX_OBJECTS: usize = 250;

const BALANCER: &str = "the default balancer becomes roundRobin; to keep peakEwma, name it as the \
    balancer's `type`";
const LOCALITY: &str = "Envoy and proxyless gRPC stop preferring their zone, like upgraded \
    sidecars on hosts; to keep that preference, set `trafficDistribution: PreferSameZone`";
const PLAINTEXT_FALLBACK: &str = "clients no longer call its `addresses` in plaintext while its \
    sidecar is stopped; to keep that, set its label `maille.dev/plaintext-fallback` to \"true\", \
    or else to \"false\"";
const RETRIES: &str = "retries stop repeating a POST, a PATCH or a gRPC call that a server may \
    have processed, except for a listed gRPC status; to keep that, set its label \
    `maille.dev/retry-methods` to `all`, or else to `idempotent`";
const UNHEALTHY_FALLBACK: &str = "opaque connections fail while no endpoint is healthy, instead of \
    going to an unhealthy one; to keep that fallback, give its TrafficPolicy or MeshSettings the \
    label `maille.dev/unhealthy-fallback: \"true\"`, or else \"false\"";
const PINNED_GATEWAY: &str = "it keeps working, but is pinned to an earlier release, which the \
    controllers of the next one will refuse; move or remove the pin before that upgrade";
const VERSIONLESS: &str = "on an HTTP port without `appProtocol`, sidecars begin to reject request \
    lines without an HTTP version, such as a health check's bare `GET /`; give such checks a \
    version, and declare the port's `appProtocol`";
const BACKEND_TLS: &str = "sidecars begin to send HTTP requests over TLS to the unmeshed \
    endpoints of every port of the Service; name the ports that expect TLS in `sectionName`, or \
    remove the target to keep plaintext";

/// Counts the changes to the traffic of all namespaces. Any of them blocks automatic finalization.
pub(crate) fn count(mesh: &Mesh) -> usize {
    let found = list(mesh, &|_| true);
    found.changes.len() + found.omitted as usize
}

/// Lists the changes to the traffic of the visible namespaces.
pub(super) fn list(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> api::FinalizationChanges {
    let mut found = api::FinalizationChanges::default();
    if mesh.level() >= LEVEL {
        return found;
    }
    for (message, objects) in [
        (BALANCER, balancer_changes(mesh, is_visible)),
        (LOCALITY, locality_changes(mesh, is_visible)),
        (RETRIES, retry_changes(mesh, is_visible)),
        (UNHEALTHY_FALLBACK, fallback_changes(mesh, is_visible)),
        (VERSIONLESS, mesh.versionless_changes(is_visible)),
        (BACKEND_TLS, backend_tls_changes(mesh, is_visible)),
        (EXTENSION_CHANGE, extension_changes(mesh, is_visible)),
        (PLAINTEXT_CHANGE, plaintext_changes(mesh, is_visible)),
        (LOGIN_CHANGE, login_changes(mesh, is_visible)),
        (PINNED_GATEWAY, outdated_pins(mesh, is_visible)),
        (
            PLAINTEXT_FALLBACK,
            mesh.plaintext_fallback_changes(is_visible),
        ),
    ] {
        for object in objects.iter().take(MAX_OBJECTS) {
            found.changes.push(api::FinalizationChange {
                object: object.to_string(),
                message: message.to_owned(),
            });
        }
        let omitted = objects.len().saturating_sub(MAX_OBJECTS);
        found.omitted += u32::try_from(omitted).unwrap_or_default();
    }
    found
}

/// Returns the Gateways whose pinned tag is the version of an earlier release. Only the annotation
/// can pin one before finalization.
fn outdated_pins(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let mut found = BTreeSet::new();
    for (name, entry) in mesh.gateways() {
        let image = entry
            .object
            .spec
            .infrastructure
            .annotations
            .get(IMAGE_ANNOTATION);
        if is_visible(&name.namespace) && image.is_some_and(|it| is_earlier_release(it)) {
            found.insert(ObjectKey::new(Kind::Gateway, name.clone()));
        }
    }
    found
}

fn is_earlier_release(image: &str) -> bool {
    let release = |version: &str| {
        let mut numbers = version
            .trim_start_matches('v')
            .split('.')
            .map(str::parse::<u32>);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    let pinned = image
        .split('@')
        .next()
        .and_then(|name| release(name.rsplit_once(':')?.1));
    pinned.is_some() && pinned < release(env!("CARGO_PKG_VERSION"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use controller_model::testing::TestLog;

    #[test]
    fn a_gateway_that_is_pinned_to_an_earlier_release_is_named() {
        let current = env!("CARGO_PKG_VERSION");
        for (tag, expected) in [
            ("0.5.0", 1),
            ("v0.5.1@sha256:ab", 1),
            (current, 0),
            ("dev", 0),
        ] {
            let mut log = TestLog::at_level(LEVEL - 1);
            let gateway = format!(
                "{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: edge}}, \
                 spec: {{gatewayClassName: maille, listeners: [{{name: http, port: 80, protocol: HTTP}}], \
                 infrastructure: {{annotations: {{{IMAGE_ANNOTATION}: 'r:5000/maille-proxy:{tag}'}}}}}}}}"
            );
            log.put(&gateway).into_result().unwrap();
            assert_eq!(
                list(log.state.mesh(), &|_| true).changes.len(),
                expected,
                "{tag}"
            );
        }
    }
}
