//! Detection of the JWT settings that do not reach every client or workload.

use std::cell::LazyCell;

use xds_api::jwt::SPACE_SEPARATED_CLAIMS;

use controller_model::kinds::JwtPolicySpec;
use controller_model::kinds::jwt_policy::is_nested_claim;
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{AnyObject, Mesh, Name, in_namespace};

fn spec(object: &AnyObject) -> Option<&JwtPolicySpec> {
    match object {
        AnyObject::JwtPolicy(policy) => Some(&policy.spec),
        _ => None,
    }
}

/// Finds an issuer whose keys the leader fetches.
pub(super) fn fetched_keys(object: &AnyObject) -> Option<String> {
    let mut issuers = spec(object)?.issuers.iter();
    let index = issuers.position(|issuer| issuer.jwks.is_none())?;
    Some(format!("spec.issuers[{index}]"))
}

pub(super) fn required(object: &AnyObject) -> Option<String> {
    (!spec(object)?.optional).then(|| "spec".to_owned())
}

pub(super) fn optional(object: &AnyObject) -> Option<String> {
    spec(object)?.optional.then(|| "spec.optional".to_owned())
}

pub(super) fn closes_streams(object: &AnyObject) -> Option<String> {
    let path = "spec.closeStreamsOnExpiry";
    spec(object)?
        .close_streams_on_expiry
        .then(|| path.to_owned())
}

pub(super) fn url_claim_header(object: &AnyObject) -> Option<String> {
    let mut headers = spec(object)?.claim_headers.iter();
    let index = headers.position(|it| it.claim.contains('.') && !is_nested_claim(&it.claim))?;
    Some(format!("spec.claimHeaders[{index}].claim"))
}

/// Finds an issuer whose audience is in a claim that Envoy splits at spaces.
pub(super) fn scope_as_audience(object: &AnyObject) -> Option<String> {
    let is_scope = |claim: &String| SPACE_SEPARATED_CLAIMS.contains(&claim.as_str());
    let mut issuers = spec(object)?.issuers.iter();
    let index = issuers.position(|issuer| issuer.audience_claims.iter().any(is_scope))?;
    Some(format!("spec.issuers[{index}].audienceClaims"))
}

/// Finds a condition on claims.
pub(super) fn claims(object: &AnyObject) -> Option<String> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let mut rules = policy.spec.rules.iter().enumerate();
    rules.find_map(|(rule_index, rule)| {
        let index = rule.from.iter().position(|it| !it.claims.is_empty())?;
        Some(format!("spec.rules[{rule_index}].from[{index}].claims"))
    })
}

/// Returns the field path and a warning if the policy of a Service's route shares a backend port
/// with a policy that verifies tokens differently. A sidecar has one verification for each port.
pub(super) fn shared_verification(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::JwtPolicy(policy) = object else {
        return None;
    };
    let name = Name::new(&*policy.metadata.namespace, &*policy.metadata.name);
    let spec = &policy.spec;
    let is_route = |spec: &JwtPolicySpec| {
        let mut targets = spec.target_ref.iter();
        targets.any(|it| it.object_kind().is_route())
    };
    let services = |name: &Name, spec: &JwtPolicySpec| {
        let policy = ServerPolicy {
            name,
            spec: ServerSpec::Jwt(spec),
        };
        let mut services = mesh.services_under(&policy);
        let selection = policy.selection();
        for workload in selection
            .into_iter()
            .flat_map(|it| mesh.covered_workloads(&name.namespace, it))
        {
            for service in mesh.services_selecting(&name.namespace, &mesh.merged_labels(&workload))
            {
                let ports = mesh.service(service).into_iter().flat_map(|it| &it.ports);
                let ports = ports.filter(|port| {
                    let target = mesh.target_port(&workload, port);
                    target.is_some_and(|it| mesh.selects_port(&policy, &workload, it))
                });
                services.extend(ports.map(|it| (service.clone(), it.port)));
            }
        }
        services
    };
    let ports = LazyCell::new(|| services(&name, spec));
    let mut policies = in_namespace(mesh.jwt_policies(), &name.namespace);
    let (other, _) = policies.find(|(other, entry)| {
        let theirs = &entry.object.spec;
        **other != name
            && (is_route(spec) || is_route(theirs))
            && (theirs.issuers != spec.issuers
                || theirs.claim_headers != spec.claim_headers
                || theirs.token_sources != spec.token_sources
                || theirs.close_streams_on_expiry != spec.close_streams_on_expiry)
            && !ports.is_disjoint(&services(other, theirs))
    })?;
    let text = format!(
        "JWTPolicy {other} applies to the same backend port with other `issuers`, `claimHeaders`, `tokenSources` or `closeStreamsOnExpiry`, so a sidecar may deny all requests of the route; use the same values in both"
    );
    Some(("spec.issuers".to_owned(), text))
}
