//! Translates route actions: forwarding, retries, rewrites, mirrors, redirects and direct
//! responses.

use super::super::listener::check_weights;
use super::super::strict::{
    FieldContext, ValidationError, duration, invalid, not_empty, optional_duration, regex, required,
};
use super::super::unsupported;
use super::{header_changes, header_value};
use crate::snapshot::{
    Backend, Backends, DirectResponse, Forward, Mirror, PathRewrite, Redirect, RedirectPath,
    RetryOn, RetryPolicy,
};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use xds_api::envoy::config::route::v3 as envoy;
use xds_api::envoy::config::route::v3::redirect_action::{
    PathRewriteSpecifier, RedirectResponseCode, SchemeRewriteSpecifier,
};
use xds_api::envoy::config::route::v3::route_action::{
    ClusterSpecifier, HostRewriteSpecifier, RequestMirrorPolicy,
};
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;
use xds_api::envoy::r#type::matcher::v3::RegexMatchAndSubstitute;
use xds_api::envoy::r#type::v3::fractional_percent::DenominatorType;

/// Envoy's default base interval for retry backoff. The default maximum is ten times the base.
const DEFAULT_BACKOFF: Duration = Duration::from_millis(25);

pub(super) fn forward(proto: envoy::RouteAction) -> Result<Forward, ValidationError> {
    unsupported::check(&proto)?;
    let rewrite = match (proto.prefix_rewrite.as_str(), proto.regex_rewrite) {
        ("", None) => None,
        (prefix, None) => Some(PathRewrite::Prefix(prefix.into())),
        ("", Some(rewrite)) => Some(path_rewrite(rewrite).within("regex_rewrite")?),
        _ => return invalid("regex_rewrite", "cannot be combined with prefix_rewrite"),
    };
    let host = match proto.host_rewrite_specifier {
        None => None,
        Some(HostRewriteSpecifier::HostRewriteLiteral(host)) => {
            Some(header_value(&host).within("host_rewrite_literal")?)
        }
    };
    let timeout = optional_duration("timeout", proto.timeout.as_ref())?;
    let retry = proto
        .retry_policy
        .map_or_else(|| Ok(RetryPolicy::default()), retry);
    let translate = |(index, proto)| mirror(proto).within_item("request_mirror_policies", index);
    let mirrors = proto.request_mirror_policies.into_iter().enumerate();
    Ok(Forward {
        backends: Arc::new(backends(proto.cluster_specifier)?),
        timeout: timeout.filter(|timeout| !timeout.is_zero()),
        rewrite,
        host,
        retry: retry.within("retry_policy")?,
        mirrors: mirrors.map(translate).collect::<Result<_, _>>()?,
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
        cluster: proto.name.into(),
        weight: required("weight", proto.weight)?.value,
        request_headers: header_changes(
            "request_headers",
            &proto.request_headers_to_add,
            &proto.request_headers_to_remove,
        )?,
        response_headers: header_changes(
            "response_headers",
            &proto.response_headers_to_add,
            &proto.response_headers_to_remove,
        )?,
    })
}

fn mirror(proto: RequestMirrorPolicy) -> Result<Mirror, ValidationError> {
    const MILLION: u32 = 1_000_000;
    unsupported::check(&proto)?;
    not_empty("cluster", &proto.cluster)?;
    let fraction = proto.runtime_fraction.map(|fraction| {
        let fraction = required("default_value", fraction.default_value)?;
        if fraction.denominator() != DenominatorType::Million || fraction.numerator > MILLION {
            return invalid(
                "default_value",
                "must be a fraction of at most 1 with the denominator MILLION",
            );
        }
        Ok(fraction.numerator)
    });
    Ok(Mirror {
        cluster: proto.cluster.into(),
        per_million: fraction
            .transpose()
            .within("runtime_fraction")?
            .unwrap_or(MILLION),
    })
}

fn path_rewrite(proto: RegexMatchAndSubstitute) -> Result<PathRewrite, ValidationError> {
    let pattern = required("pattern", proto.pattern)?;
    let pattern = regex("pattern.regex", &pattern.regex)?;
    let substitution = substitution(&proto.substitution).within("substitution")?;
    Ok(PathRewrite::Regex(pattern, substitution.into()))
}

/// Converts RE2's `\N` and `\\` to the `regex` crate's syntax, `${N}` and `$$`.
fn substitution(proto: &str) -> Result<String, ValidationError> {
    let mut output = String::with_capacity(proto.len());
    let mut rest = proto.chars();
    while let Some(next) = rest.next() {
        match next {
            '$' => output.push_str("$$"),
            '\\' => match rest.next() {
                Some('\\') => output.push('\\'),
                Some(group) if group.is_ascii_digit() => {
                    output.push_str("${");
                    output.push(group);
                    output.push('}');
                }
                _ => {
                    return Err(ValidationError::new(format!(
                        "{proto:?}: \\ must be followed by a digit or \\"
                    )));
                }
            },
            other => output.push(other),
        }
    }
    Ok(output)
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
        let flag = retry_flag(&mut on, token);
        *flag.ok_or_else(|| {
            ValidationError::new(format!("unknown value {token:?}")).within("retry_on")
        })? = true;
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
        on,
        statuses: codes.map(status).collect::<Result<_, _>>()?,
        max_retries: proto.num_retries.map_or(1, |number| number.value),
        per_try_timeout: per_try,
        backoff_base: base,
        backoff_max: max.unwrap_or(base * 10).max(base),
    })
}

fn retry_flag<'a>(on: &'a mut RetryOn, token: &str) -> Option<&'a mut bool> {
    Some(match token {
        "5xx" => &mut on.server_error,
        "gateway-error" => &mut on.gateway_error,
        "connect-failure" => &mut on.connect_failure,
        "reset" => &mut on.reset,
        "refused-stream" => &mut on.refused_stream,
        "retriable-status-codes" => &mut on.retriable_status_codes,
        "cancelled" => &mut on.cancelled,
        "deadline-exceeded" => &mut on.deadline_exceeded,
        "resource-exhausted" => &mut on.resource_exhausted,
        "unavailable" => &mut on.unavailable,
        "internal" => &mut on.internal,
        _ => return None,
    })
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
