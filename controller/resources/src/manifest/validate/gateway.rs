//! Cross-field validation of `Gateway`, `ListenerSet` and `GatewayParameters`.
//!
//! An error here must be one that Gateway API's CRDs report too, because an invalid Kubernetes
//! object has no status. `model::gateway` reports the other problems as conditions.

use super::{ObjectValidator, items};
use crate::kinds::{
    GatewayParametersSpec, GatewaySpec, ListenerSetSpec,
    gateway::{
        listener::{CLIENT_ERROR_PAGE_OPTION, Listener, TLS_OPTIONS},
        parameters::{GatewayServiceType, check_tag},
        pods::TolerationOperator,
    },
};

/// Gateway API's limit on the listeners of one object. It bounds the search for conflicts.
const MAX_LISTENERS: usize = 64;

pub(super) fn check(spec: &GatewaySpec, validator: &mut ObjectValidator<'_>) {
    check_listeners(&spec.listeners, validator);
    if let Some(frontend) = &spec.tls.frontend {
        let entries = items("spec.tls.frontend", "perPort", &frontend.per_port);
        validator.reject_duplicates(entries.map(|(at, it)| (at + ".port", it.port)), "port");
    }
    if !matches!(spec.default_scope.as_str(), "" | "None") {
        let message = "has no effect: a route must name its Gateways";
        validator.warning("spec.defaultScope", message);
    }
}

pub(super) fn check_listener_set(spec: &ListenerSetSpec, validator: &mut ObjectValidator<'_>) {
    check_listeners(&spec.listeners, validator);
    if !spec.parent_ref.is_gateway() {
        let message = "has no effect: the parent must be a Gateway of Gateway API";
        validator.warning("spec.parentRef", message);
    }
}

fn check_listeners(listeners: &[Listener], validator: &mut ObjectValidator<'_>) {
    if listeners.len() > MAX_LISTENERS {
        let message =
            format!("at most {MAX_LISTENERS} listeners are allowed; move some to a ListenerSet");
        validator.error("spec.listeners", message);
    }
    let names = items("spec", "listeners", listeners).map(|(at, it)| (at + ".name", &it.name));
    validator.reject_duplicates(names, "listener name");
    for (at, listener) in items("spec", "listeners", listeners) {
        let options = listener.tls.iter().flat_map(|tls| tls.options.keys());
        if listener.tls_option(CLIENT_ERROR_PAGE_OPTION) != listener.client_error_page() {
            let message = format!(
                "`{CLIENT_ERROR_PAGE_OPTION}` has no effect; use an `https` URL without spaces"
            );
            validator.warning(format!("{at}.tls.options"), message);
        }
        for key in options.filter(|key| !TLS_OPTIONS.contains(&key.as_str())) {
            let known = TLS_OPTIONS.join("`, `");
            let message = format!("`{key}` has no effect; the options are `{known}`");
            validator.warning(format!("{at}.tls.options"), message);
        }
    }
}

pub(super) fn check_parameters(spec: &GatewayParametersSpec, validator: &mut ObjectValidator<'_>) {
    super::acme::check(spec.acme.as_ref(), validator);
    for (field, timeout) in [
        ("headerTimeout", spec.header_timeout()),
        ("bodyTimeout", spec.body_timeout()),
        ("idleTimeout", spec.idle_timeout()),
    ] {
        if timeout.is_zero() {
            let message = "outside clients always need this timeout; use at least 1ms";
            validator.error(format!("spec.{field}"), message);
        }
    }
    if spec.service_type == GatewayServiceType::ClusterIP && spec.external_traffic_policy.is_some()
    {
        let message = "a `ClusterIP` Service has no external traffic; remove this field";
        validator.error("spec.externalTrafficPolicy", message);
    }
    let has_balancer_fields =
        spec.load_balancer_class.is_some() || !spec.load_balancer_source_ranges.is_empty();
    if has_balancer_fields && spec.service_type != GatewayServiceType::LoadBalancer {
        let message = "only a `LoadBalancer` has a class and source ranges; remove those fields";
        validator.error("spec.serviceType", message);
    }
    check_pods(spec, validator);
}

/// Checks what the API server would reject in the Gateway's Deployment or autoscaler.
fn check_pods(spec: &GatewayParametersSpec, validator: &mut ObjectValidator<'_>) {
    if let Some(Err(message)) = spec.image.as_ref().map(|image| check_tag(&image.tag)) {
        validator.error("spec.image.tag", message);
    }
    // The controllers create the pods, so the editor's own permissions would not stop this.
    if spec
        .priority_class_name
        .as_ref()
        .is_some_and(|it| it.starts_with("system-"))
    {
        let message =
            "a system class could evict the cluster's own pods; name another PriorityClass";
        validator.error("spec.priorityClassName", message);
    }
    if let Some(autoscaling) = &spec.autoscaling {
        if spec.replicas.is_some() {
            validator.error(
                "spec.replicas",
                "`autoscaling` sets the number of pods; remove one of them",
            );
        }
        if autoscaling.max_replicas < autoscaling.min_replicas {
            validator.error(
                "spec.autoscaling.maxReplicas",
                "must be at least `minReplicas`",
            );
        }
    }
    for (at, toleration) in items("spec", "tolerations", &spec.tolerations) {
        let is_exists = toleration.operator == TolerationOperator::Exists;
        if is_exists && toleration.value.as_ref().is_some_and(|it| !it.is_empty()) {
            validator.error(
                format!("{at}.value"),
                "`Exists` matches any value; remove this field",
            );
        } else if !is_exists && toleration.key.is_none() {
            validator.error(
                at,
                "set `key`, or use the operator `Exists` to tolerate every taint",
            );
        }
    }
}
