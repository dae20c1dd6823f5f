//! Translates route actions: forwarding, retries, redirects and direct responses.

use super::super::listener::check_weights;
use super::super::strict::{
    FieldContext, ValidationError, duration, invalid, not_empty, optional_duration, required,
    unpack,
};
use super::super::unsupported;
use super::filters;
use crate::snapshot::{
    Backend, Backends, DirectResponse, Forward, Redirect, RedirectPath, RetryOn, RetryPolicy,
    SessionPersistence,
};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use xds_api::envoy::config::route::v3 as envoy;
use xds_api::envoy::config::route::v3::redirect_action::{
    PathRewriteSpecifier, RedirectResponseCode, SchemeRewriteSpecifier,
};
use xds_api::envoy::config::route::v3::route_action::ClusterSpecifier;
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;
use xds_api::google::protobuf::Any;
use xds_api::maille::v1::{RouteRetry, RouteSession};

/// Envoy's default base interval for retry backoff. The default maximum is ten times the base.
const DEFAULT_BACKOFF: Duration = Duration::from_millis(25);
/// The key of `RouteRetry` in a route's `typed_per_filter_config`.
pub(super) const RETRY_EXTENSION: &str = "maille.retry";
/// The key of `RouteSession` there.
pub(super) const SESSION_EXTENSION: &str = "maille.session";

pub(super) fn forward(proto: envoy::RouteAction) -> Result<Forward, ValidationError> {
    unsupported::check(&proto)?;
    let filters = filters::of_action(&proto)?;
    let timeout = optional_duration("timeout", proto.timeout.as_ref())?;
    let retry = proto
        .retry_policy
        .map_or_else(|| Ok(RetryPolicy::default()), retry);
    Ok(Forward {
        backends: Arc::new(backends(proto.cluster_specifier)?),
        timeout: timeout.filter(|timeout| !timeout.is_zero()),
        retry: retry.within("retry_policy")?,
        faults: None,
        session: None,
        filters,
    })
}

fn backends(proto: Option<ClusterSpecifier>) -> Result<Backends, ValidationError> {
    match required("cluster_specifier", proto)? {
        ClusterSpecifier::Cluster(cluster) => {
            not_empty("cluster", &cluster)?;
            Ok(Backends::single(cluster))
        }
        ClusterSpecifier::WeightedClusters(weighted) => {
            let translate = |(index, proto)| backend(proto).within_item("clusters", index);
            let entries: Result<Vec<_>, _> = weighted
                .clusters
                .into_iter()
                .enumerate()
                .map(translate)
                .collect();
            entries
                .and_then(|entries| check_weights(Backends::new(entries)))
                .within("weighted_clusters")
        }
    }
}

fn backend(proto: ClusterWeight) -> Result<Backend, ValidationError> {
    Ok(Backend {
        filters: filters::of_backend(&proto)?,
        cluster: proto.name.into(),
        weight: required("weight", proto.weight)?.value,
    })
}

fn retry(proto: envoy::RetryPolicy) -> Result<RetryPolicy, ValidationError> {
    unsupported::check(&proto)?;
    let per_try = proto.per_try_timeout.as_ref();
    let per_try = per_try
        .map(|timeout| duration("per_try_timeout", timeout))
        .transpose()?
        .filter(|timeout| !timeout.is_zero());
    if proto.retry_on.is_empty() {
        return Ok(RetryPolicy {
            per_try_timeout: per_try,
            ..RetryPolicy::default()
        });
    }
    let mut on = RetryOn::default();
    for token in proto.retry_on.split(',').map(str::trim) {
        let Some((_, flag)) = on.tokens().into_iter().find(|(name, _)| *name == token) else {
            return invalid("retry_on", format!("unknown value {token:?}"));
        };
        *flag = true;
    }
    let status =
        |(index, code): (usize, u32)| status(code).within_item("retriable_status_codes", index);
    let codes = proto.retriable_status_codes.into_iter().enumerate();
    let back_off = proto.retry_back_off.unwrap_or_default();
    let base = optional_duration(
        "retry_back_off.base_interval",
        back_off.base_interval.as_ref(),
    )?;
    let base = base.unwrap_or(DEFAULT_BACKOFF);
    let max = optional_duration(
        "retry_back_off.max_interval",
        back_off.max_interval.as_ref(),
    )?;
    Ok(RetryPolicy {
        safe_only: false,
        idempotent_only: false,
        on,
        statuses: codes.map(status).collect::<Result<_, _>>()?,
        max_retries: proto.num_retries.map_or(1, |number| number.value),
        per_try_timeout: per_try,
        backoff_base: base,
        backoff_max: max.unwrap_or(base * 10).max(base),
        backoff_min: Duration::ZERO,
        on_timeout: false,
        timeout_covers_body: false,
    })
}

/// Adds the settings that Envoy's retry policy has no field for.
pub(super) fn extend_retry(policy: &mut RetryPolicy, any: Any) -> Result<(), ValidationError> {
    let extension: RouteRetry = unpack(any)?;
    policy.backoff_min = Duration::from_millis(extension.min_backoff_millis);
    policy.on_timeout = extension.on_timeout;
    policy.idempotent_only = extension.idempotent_only;
    policy.timeout_covers_body = extension.timeout_covers_body;
    Ok(())
}

pub(super) fn session(any: Any) -> Result<Arc<SessionPersistence>, ValidationError> {
    let proto: RouteSession = unpack(any)?;
    super::header_name(&proto.name).within("name")?;
    let timeout = Duration::from_millis(proto.timeout_millis);
    Ok(Arc::new(SessionPersistence {
        name: proto.name.into(),
        in_header: proto.in_header,
        timeout: (!timeout.is_zero()).then_some(timeout),
        permanent: proto.permanent,
    }))
}

pub(super) fn redirect(proto: envoy::RedirectAction) -> Result<Redirect, ValidationError> {
    let status = match RedirectResponseCode::try_from(proto.response_code) {
        Ok(RedirectResponseCode::MovedPermanently) => StatusCode::MOVED_PERMANENTLY,
        Ok(RedirectResponseCode::Found) => StatusCode::FOUND,
        Ok(RedirectResponseCode::SeeOther) => StatusCode::SEE_OTHER,
        Ok(RedirectResponseCode::TemporaryRedirect) => StatusCode::TEMPORARY_REDIRECT,
        Ok(RedirectResponseCode::PermanentRedirect) => StatusCode::PERMANENT_REDIRECT,
        Err(_) => {
            let text = format!("unknown value {}", proto.response_code);
            return invalid("response_code", text);
        }
    };
    let scheme = match proto.scheme_rewrite_specifier {
        None => None,
        Some(SchemeRewriteSpecifier::SchemeRedirect(scheme)) => {
            if scheme != "http" && scheme != "https" {
                let text = format!("{scheme:?} is neither http nor https");
                return invalid("scheme_redirect", text);
            }
            Some(scheme.into())
        }
    };
    let port = match proto.port_redirect {
        0 => None,
        port => Some(super::super::strict::port("port_redirect", port)?),
    };
    let path = proto.path_rewrite_specifier.map(|path| match path {
        PathRewriteSpecifier::PathRedirect(full) => RedirectPath::Full(full.into()),
        PathRewriteSpecifier::PrefixRewrite(prefix) => RedirectPath::Prefix(prefix.into()),
    });
    Ok(Redirect {
        status,
        scheme,
        host: (!proto.host_redirect.is_empty()).then(|| proto.host_redirect.into()),
        port,
        path,
    })
}

pub(super) fn respond(
    proto: &envoy::DirectResponseAction,
) -> Result<DirectResponse, ValidationError> {
    Ok(DirectResponse {
        status: status(proto.status).within("status")?,
        body: bytes::Bytes::new(),
    })
}

fn status(code: u32) -> Result<StatusCode, ValidationError> {
    let status = u16::try_from(code).ok();
    let status = status.filter(|code| (200..600).contains(code));
    status
        .and_then(|code| StatusCode::from_u16(code).ok())
        .ok_or_else(|| ValidationError::new(format!("{code} is not a valid HTTP status")))
}
