//! Merges the `HTTPPolicy` objects of a Gateway's listener or of a route's rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::maille::v1::{self, http_policy::CertificateHeaders as Headers};

use crate::names::ServicePortRef;
use controller_model::Name;
use controller_model::kinds::http_policy::{
    CertificateHeaders, Compression, CompressionAlgorithm, CorsHeaders, ErrorPages, FixedResponse,
};
use controller_model::kinds::{Duration, HttpPolicySpec};

const DEFAULT_ALGORITHMS: [CompressionAlgorithm; 3] = [
    CompressionAlgorithm::Zstd,
    CompressionAlgorithm::Brotli,
    CompressionAlgorithm::Gzip,
];
/// A smaller body gains less than the framing and the headers of compression cost.
const DEFAULT_MIN_BYTES: u64 = 256;
/// Event streams are left out, because each would hold an encoder for hours.
const DEFAULT_CONTENT_TYPES: [&str; 19] = [
    "application/atom+xml",
    "application/javascript",
    "application/json",
    "application/ld+json",
    "application/manifest+json",
    "application/problem+json",
    "application/rss+xml",
    "application/wasm",
    "application/xhtml+xml",
    "application/xml",
    "font/otf",
    "font/ttf",
    "image/svg+xml",
    "text/css",
    "text/csv",
    "text/html",
    "text/javascript",
    "text/plain",
    "text/xml",
];

type Policies<'a> = [(&'a Name, &'a HttpPolicySpec)];

/// Takes each field from the first policy that has it, and adds the cluster of the error pages to
/// `clusters`. Returns `None` if there is no policy.
pub(super) fn merge(
    policies: &Policies<'_>,
    clusters: &mut BTreeSet<Arc<str>>,
) -> Option<v1::HttpPolicy> {
    let (name, _) = policies.first()?;
    let specs = || policies.iter().map(|(_, spec)| *spec);
    let headers = match specs().find_map(|it| it.client_certificate_headers) {
        None => Headers::Unspecified,
        Some(CertificateHeaders::None) => Headers::None,
        Some(CertificateHeaders::Names) => Headers::Names,
        Some(CertificateHeaders::Certificate) => Headers::Certificate,
    };
    let rewrite = specs().find_map(|it| it.rewrite.clone());
    let pages = specs().find_map(|it| it.error_pages.as_ref());
    Some(v1::HttpPolicy {
        is_ingress_nginx: specs().any(|it| it.compatibility.is_some()),
        response: specs().find_map(|it| it.response.clone().map(fixed_response)),
        cors: specs().find_map(|it| it.cors.as_ref().map(cors)),
        max_request_body_bytes: specs().find_map(|it| it.max_request_body_bytes),
        read_timeout_millis: specs().find_map(|it| it.read_timeout.map(Duration::as_millis)),
        send_timeout_millis: specs().find_map(|it| it.send_timeout.map(Duration::as_millis)),
        request_id: specs().find_map(|it| it.request_id),
        real_ip: specs().find_map(|it| it.real_ip),
        certificate_headers: headers as i32,
        rewrite: rewrite.map(|it| v1::HttpRewrite {
            pattern: it.pattern.unwrap_or_default(),
            substitution: it.substitution,
        }),
        compression: specs().find_map(|it| it.compression.as_ref().map(compression)),
        error_pages: pages.map(|pages| error_pages(&name.namespace, pages, clusters)),
        client_limit: policies.iter().find_map(|(name, spec)| {
            Some(v1::HttpClientLimit {
                policy: name.to_string(),
                max_requests: spec.max_requests_per_client?,
            })
        }),
    })
}

fn fixed_response(spec: FixedResponse) -> v1::HttpFixedResponse {
    let default_type = spec.body.as_ref().map(|_| "text/plain".to_owned());
    v1::HttpFixedResponse {
        status: spec.status,
        location: spec.location.unwrap_or_default(),
        body: spec.body.unwrap_or_default(),
        content_type: spec.content_type.or(default_type).unwrap_or_default(),
    }
}

fn cors(spec: &CorsHeaders) -> v1::HttpCors {
    v1::HttpCors {
        origins: Vec::from_iter(spec.allow_origins.iter().map(|it| it.to_ascii_lowercase())),
        credentials: spec.allow_credentials,
        methods: spec.allow_methods.join(", "),
        headers: spec.allow_headers.join(", "),
        expose: spec.expose_headers.join(", "),
        max_age_seconds: spec.max_age,
    }
}

fn compression(spec: &Compression) -> v1::HttpCompression {
    let algorithms = spec.algorithms.as_deref().unwrap_or(&DEFAULT_ALGORITHMS);
    let codings = algorithms.iter().map(|algorithm| match algorithm {
        CompressionAlgorithm::Zstd => "zstd",
        CompressionAlgorithm::Brotli => "br",
        CompressionAlgorithm::Gzip => "gzip",
    });
    let listed = spec.content_types.iter();
    v1::HttpCompression {
        codings: codings.map(str::to_owned).collect(),
        min_bytes: spec.min_bytes.unwrap_or(DEFAULT_MIN_BYTES),
        content_types: if spec.content_types.is_empty() {
            DEFAULT_CONTENT_TYPES.map(str::to_owned).into()
        } else {
            listed.map(|name| name.to_ascii_lowercase()).collect()
        },
    }
}

fn error_pages(
    namespace: &str,
    pages: &ErrorPages,
    clusters: &mut BTreeSet<Arc<str>>,
) -> v1::HttpErrorPages {
    let Some(backend) = &pages.backend_ref else {
        return v1::HttpErrorPages::default();
    };
    let cluster = ServicePortRef::new(namespace, &backend.name, backend.port).resource();
    clusters.insert(cluster.clone());
    v1::HttpErrorPages {
        statuses: pages.statuses.clone(),
        cluster: cluster.to_string(),
    }
}
