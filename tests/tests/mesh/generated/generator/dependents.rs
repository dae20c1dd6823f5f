//! Objects and requests that make sense only beside certain others.

use serde_json::{Value, json};

use super::Generator;
use crate::generated::call::{Call, Client, Protocol};
use crate::generated::world::{AUTHORIZER, MIRROR};

/// A path that normalization changes, and that only the prefix `/` matches in either form.
const ESCAPED_PATH: &str = "/%7Eann";

impl Generator {
    pub(super) fn add_dependents(&mut self, calls: &mut [Call]) {
        self.route_the_authorizer();
        self.add_affinity();
        self.limit_by_claim();
        self.add_mesh_wide_policies();
        self.escape_paths(calls);
    }

    fn specs_of(&self, kind: &str) -> Vec<Value> {
        let objects = self.objects.iter().filter(|it| it["kind"] == kind);
        objects.map(|it| it["spec"].clone()).collect()
    }

    /// Sends the checks to a server that allows everybody.
    fn route_the_authorizer(&mut self) {
        if !self.specs_of("ExternalAuthPolicy").is_empty() && self.chance(40) {
            let spec = json!({
                "parentRefs": [{"kind": "Service", "name": AUTHORIZER}],
                "rules": [{"backendRefs": [{"name": MIRROR, "port": 80}]}],
            });
            self.add("shop", "HTTPRoute", AUTHORIZER, &spec);
        }
    }

    /// Only routes lead to `plain`, which has two replicas.
    fn add_affinity(&mut self) {
        if self.chance(50) {
            let balancer = json!({"type": "ringHash", "hashHeader": "x-key"});
            let spec = json!({"targetRef": {"name": "plain"}, "balancer": balancer});
            self.add("shop", "TrafficPolicy", "affinity", &spec);
        }
    }

    /// Limits the target of the only `JWTPolicy` by a numeric claim. Requests without a token would
    /// share a bucket, so the policy must not admit any.
    fn limit_by_claim(&mut self) {
        let [tokens] = &self.specs_of("JWTPolicy")[..] else {
            return;
        };
        let target = &tokens["targetRef"];
        let limits = self.specs_of("RateLimitPolicy");
        if target.is_null() || limits.iter().any(|it| it["targetRef"] == *target) {
            return;
        }
        for policy in self
            .objects
            .iter_mut()
            .filter(|it| it["kind"] == "JWTPolicy")
        {
            policy["spec"]["optional"] = json!(false);
            policy["spec"]["exempt"] = json!([]);
        }
        let per_user = json!({"key": "Claim", "claim": "uid", "requests": 1, "unit": "Hour"});
        let mut spec = json!({"targetRef": target, "perKey": [per_user]});
        // The limit must not reach a backend that verifies no tokens.
        if let Some(value) = tokens.get("routedBackends") {
            spec["routedBackends"] = value.clone();
        }
        self.add("shop", "RateLimitPolicy", "per-user", &spec);
    }

    /// Adds policies of `maille-system`. All servers are in `shop`, so the last selector misses.
    fn add_mesh_wide_policies(&mut self) {
        let named = |name| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
        for (action, percent) in [("Allow", 30), ("Deny", 20)] {
            if self.chance(percent) {
                let spec = json!({
                    "namespaceSelector": self.pick(&[json!({}), named("shop"), named("desk")]),
                    "action": action,
                    "rules": self.several(2, |it, _| it.authorization_rule()),
                });
                let name = action.to_lowercase();
                self.add("maille-system", "AuthorizationPolicy", &name, &spec);
            }
        }
    }

    /// A path arrives as it was sent, unless it passes a gateway, or an Envoy with a policy that
    /// reads it.
    fn escape_paths(&mut self, calls: &mut [Call]) {
        let reads_paths = |object: &Value| {
            let spec = &object["spec"];
            let target = spec["targetRef"]["kind"].as_str().unwrap_or_default();
            // Only Envoy normalizes the path for an authorizer.
            (object["kind"] == "ExternalAuthPolicy" && may_apply_to_envoy(spec))
                || target.ends_with("Route")
                || spec.to_string().to_lowercase().contains("paths")
        };
        if self.objects.iter().any(reads_paths) {
            return;
        }
        for call in calls {
            if call.client != Client::Outside && call.protocol == Protocol::Http && self.chance(30)
            {
                call.path = ESCAPED_PATH;
            }
        }
    }
}

/// Returns whether a policy may apply to `old`, the server that has an Envoy.
fn may_apply_to_envoy(spec: &Value) -> bool {
    let covers_namespace = spec["targetRef"].is_null() && spec["selector"].is_null();
    covers_namespace || spec.to_string().contains(r#""old""#)
}
