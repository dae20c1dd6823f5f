//! The status of a GatewayClass.

use serde_json::{Value, json};

use super::gateway::{changed_status, merged_conditions, rejection};
use super::{ObjectStatus, StatusContext, object_status};
use crate::sync::resource_index::ResourceEntry;
use controller_model::ObjectKey;
use controller_model::gateway::{CONTROLLER_NAME, class_conditions};

/// The supported Gateway API features, in the ascending order that the API requires.
const SUPPORTED_FEATURES: [&str; 47] = [
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation",
    "GatewayFrontendClientCertificateValidationInsecureFallback",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayInfrastructurePropagation",
    "GatewayPort8080",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteRetry",
    "HTTPRouteRetryBackendTimeout",
    "HTTPRouteRetryConnectionError",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
];

pub(super) fn status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    if entry.data.to_value()["spec"]["controllerName"] != CONTROLLER_NAME {
        return None;
    }
    let conditions = match object_status(key, entry, context.state)? {
        ObjectStatus::Committed => class_conditions(context.state.mesh(), &key.name.name)?,
        ObjectStatus::Rejected(_, message) => vec![rejection("Accepted", &message)],
    };
    let before = &entry.data.to_value()["status"]["conditions"];
    let features = SUPPORTED_FEATURES.iter().map(|name| json!({"name": name}));
    let desired = json!({
        "conditions": merged_conditions(conditions, before, entry, context),
        "supportedFeatures": features.collect::<Vec<_>>(),
    });
    changed_status(entry, desired)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supported_features_are_sorted() {
        assert!(SUPPORTED_FEATURES.is_sorted());
    }
}
