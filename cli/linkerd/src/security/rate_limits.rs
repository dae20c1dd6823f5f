//! HTTPLocalRateLimitPolicy.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use cli_core::util::json::ValueExt;
use controller_model::Kind;
use serde::Deserialize;
use serde_json::{Value, json};

use super::authorizations::deny_namespace;
use super::context::PolicyContext;
use super::schema::{SourceRef, parse_spec};
use crate::output::object_name;
use crate::source::{POLICY_GROUP, SourceId, SourceObject};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LocalRateLimitSpec {
    target_ref: SourceRef,
    total: Option<PerSecond>,
    identity: Option<PerSecond>,
    #[serde(default)]
    overrides: Vec<RateOverride>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PerSecond {
    requests_per_second: NonZeroU32,
}

/// One bucket that the listed clients share, instead of their own.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RateOverride {
    requests_per_second: u64,
    client_refs: Vec<SourceRef>,
}

/// Returns the policies of each Server.
pub(super) fn read<'a>(
    context: &mut PolicyContext<'a>,
) -> BTreeMap<&'a SourceId, Vec<&'a SourceObject>> {
    let input = context.input;
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for policy in input.of_kind(POLICY_GROUP, "HTTPLocalRateLimitPolicy") {
        context.migration.list(&policy.id);
        let name = policy.spec()["targetRef"]["name"].text();
        if let Some(server) = input.get(POLICY_GROUP, "Server", policy.namespace(), name) {
            found.entry(&server.id).or_default().push(policy);
        } else if let Err(error) = parse_spec::<LocalRateLimitSpec>(policy) {
            deny_namespace(context, policy, &error);
        } else {
            context.report_missing(&policy.id, "targetRef", &format!("the Server `{name}`"));
        }
    }
    found
}

/// Emits the policies of one Server, for its `selector` and `ports` in `scope`. Returns `false` if
/// one is refused.
pub(super) fn translate(
    context: &mut PolicyContext<'_>,
    server: &SourceObject,
    policies: &[&SourceObject],
    scope: &Value,
) -> bool {
    let mut is_complete = true;
    for policy in policies {
        let protocol = server.spec()["proxyProtocol"].text();
        if matches!(protocol, "gRPC" | "opaque" | "TLS") {
            let message = format!(
                "Linkerd limits nothing on a Server with the protocol {protocol}, but Maille \
                 limits all HTTP and gRPC requests"
            );
            context.migration.differ(&policy.id, "targetRef", message);
        }
        is_complete &= emit(context, policy, scope.clone()).unwrap_or_else(|error| {
            context.migration.refuse(
                &policy.id,
                "spec",
                format!("its Server's port is denied: {error}"),
            );
            false
        });
    }
    is_complete
}

fn emit(
    context: &mut PolicyContext<'_>,
    policy: &SourceObject,
    mut spec: Value,
) -> Result<bool, String> {
    let source: LocalRateLimitSpec = parse_spec(policy)?;
    if !source.target_ref.is(POLICY_GROUP, "Server") {
        return Err(source.target_ref.unsupported());
    }
    let [total, identity] =
        [source.total, source.identity].map(|it| Some(u64::from(it?.requests_per_second.get())));
    for entry in &source.overrides {
        let of_clients = identity.map(|it| it * entry.client_refs.len() as u64);
        let rate = entry.requests_per_second;
        if total.into_iter().chain(of_clients).all(|it| it > rate) {
            return Err(format!(
                "Maille has no overrides, so clients could exceed {rate} requests a second; \
                 remove the override, or lower `identity`"
            ));
        }
        let message = "Maille has no overrides, so these clients get the lower limit of all others";
        context.migration.differ(&policy.id, "overrides", message);
    }
    // Maille rejects a second policy with the same target, so the two become one.
    let scope = (policy.namespace().to_owned(), spec.to_string());
    let twin = context.rate_limits.remove(&scope).and_then(|name| {
        let kind = Kind::RateLimitPolicy.name().to_owned();
        context
            .migration
            .objects
            .remove(&(scope.0.clone(), kind, name))
    });
    let twin = twin.unwrap_or_default();
    if !twin.is_null() {
        let message = "Linkerd enforces a port's oldest limit, but Maille the lowest";
        context.migration.differ(&policy.id, "targetRef", message);
    }
    let lowest =
        |own: Option<u64>, other: &Value| own.into_iter().chain(other["requests"].as_u64()).min();
    let total = lowest(total, &twin["spec"]["total"]);
    let identity = lowest(identity, &twin["spec"]["perKey"][0]);
    if let Some(requests) = total {
        spec["total"] = json!({"requests": requests});
    }
    if let Some(requests) = identity {
        spec["perKey"] = json!([{"key": "Identity", "requests": requests}]);
    }
    if total.or(identity).is_none() {
        return Ok(true);
    }
    let name = format!("linkerd-{}", policy.name());
    let is_valid = context.emit_policy(
        &policy.id,
        Kind::RateLimitPolicy,
        policy.namespace(),
        &name,
        spec,
    );
    if is_valid {
        context.rate_limits.insert(scope, object_name(&name));
    }
    Ok(is_valid)
}
