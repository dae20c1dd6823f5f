//! `auth-url` and its options.

use serde_json::{Value, json};
use xds_api::auth::METHOD_VARIABLE;

use super::AccessPolicy;
use crate::annotations::{Annotations, PREFIX};
use crate::context::{Context, ServiceLookup};
use crate::findings::Findings;
use crate::source::{Backend, Port, Source};
use crate::syntax::{Url, with_standard_variables};

/// The annotation of a class that lists the authorizers that all namespaces may call. The gateway
/// calls an authorizer with its own identity, so an Ingress must not choose any Service.
const SHARED_AUTHORIZERS: &str = "maille.dev/auth-services";
/// The variables that an `ExternalAuthPolicy` expands in `signInUrl`.
const VARIABLES: [&str; 6] = [
    "scheme",
    "host",
    "http_host",
    "request_uri",
    "escaped_request_uri",
    METHOD_VARIABLE,
];

/// The Service that checks requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Authorizer {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Authorizer {
    pub(crate) const UNKNOWN_PORT: &str =
        "the authorizer's port is unknown; create its Service, or add it to the input";
}

/// The meaning of `auth-url`.
#[derive(Debug, Default)]
pub(super) struct ExternalAuth {
    pub(super) policy: Option<AccessPolicy>,
    /// The authorizer, if it needs a ReferenceGrant.
    pub(super) foreign_authorizer: Option<Authorizer>,
    /// The URL, unless it names a Service. The policy then has no `backendRef` yet.
    pub(super) routed_url: Option<Url>,
}

pub(super) fn read(
    reader: &mut Annotations<'_>,
    source: &Source,
    context: &Context<'_>,
) -> Option<ExternalAuth> {
    let is_own = source
        .annotations
        .contains_key(&format!("{PREFIX}auth-url"));
    if reader.flag("enable-global-auth") == Some(false) && !is_own {
        for name in [
            "auth-url",
            "auth-signin",
            "auth-method",
            "auth-response-headers",
        ] {
            reader.discard(name);
        }
    }
    let url = reader.strict("auth-url", |text| {
        let url = Url::parse(text)?;
        if url.rest.contains('$') {
            return Err("variables are not supported in the path and the query".to_owned());
        }
        Ok(url)
    })?;
    let path = format!("/{}", url.rest.trim_start_matches('/'));
    let mut spec = json!({"http": options(reader)});
    spec["http"]["checkPath"] = json!(path);
    let is_routed = !names_service(&url, context);
    let mut foreign_authorizer = None;
    // Without a backend, the gateway sends the check through its routes for the request's host.
    if let Some(host) = &url.host {
        spec["http"]["host"] = json!(host);
        if !is_routed {
            let found = find_service(&url, &path, context);
            let found = found.map_err(|message| reader.findings.refuse("auth-url", message));
            let (namespace, backend) = found.ok()?;
            (spec["backendRef"], foreign_authorizer) =
                bind_authorizer((namespace, backend), source, context, reader.findings)?;
        }
    }
    let policy = AccessPolicy {
        kind: "ExternalAuthPolicy",
        suffix: "",
        spec,
    };
    Some(ExternalAuth {
        policy: Some(policy),
        foreign_authorizer,
        routed_url: is_routed.then_some(url),
    })
}

/// Returns the `backendRef` for an authorizer in a namespace, and the authorizer itself if it needs
/// a ReferenceGrant.
pub(crate) fn bind_authorizer(
    (namespace, backend): (String, Backend),
    source: &Source,
    context: &Context<'_>,
    findings: &mut Findings,
) -> Option<(Value, Option<Authorizer>)> {
    let Some(mut reference) = context.resolve(&namespace, &backend, findings) else {
        findings.refuse("auth-url", Authorizer::UNKNOWN_PORT);
        return None;
    };
    if namespace == source.namespace {
        return Some((reference, None));
    }
    reference["namespace"] = json!(namespace);
    let name = backend.service;
    let exists = context.environment.service(&namespace, &name) != ServiceLookup::Missing;
    check_shared(findings, source, &format!("{namespace}/{name}"));
    Some((reference, exists.then_some(Authorizer { namespace, name })))
}

fn options(reader: &mut Annotations<'_>) -> Value {
    let mut http = json!({"allowedHeaders": ["*"]});
    if let Some(method) = reader.text("auth-method") {
        http["method"] = json!(method.to_ascii_uppercase());
    }
    if let Some(headers) = reader.list("auth-response-headers") {
        http["allowedResponseHeaders"] = json!(headers);
    }
    let parameter = reader.text("auth-signin-redirect-param");
    let url = reader.strict("auth-signin", |text| {
        let text = with_standard_variables(text);
        let is_known = |rest: &str| VARIABLES.iter().any(|name| rest.starts_with(name));
        if text.split('$').skip(1).all(is_known) {
            Ok(text)
        } else {
            Err(format!(
                "the supported variables are ${}",
                VARIABLES.join(", $")
            ))
        }
    });
    if let Some(mut url) = url {
        if let Some(name) = parameter.filter(|name| !url.contains(&format!("{name}="))) {
            let separator = if url.contains('?') { '&' } else { '?' };
            url += &format!("{separator}{name}=$scheme://$http_host$escaped_request_uri");
        }
        http["signInUrl"] = json!(url);
    }
    http
}

/// Returns whether the host of a URL is the name of a Service. An Ingress cannot take over such a
/// name, which the cluster's DNS resolves.
fn names_service(url: &Url, context: &Context<'_>) -> bool {
    let host = url.host.as_deref().unwrap_or_default();
    let is_unclaimed = context.ingresses_of(host).is_empty();
    let is_plaintext = url.scheme == Some("http");
    match url.service() {
        Some(service) => {
            let has_default_domain = host.ends_with(".svc") || host.ends_with(".svc.cluster.local");
            is_unclaimed || has_default_domain || (is_plaintext && exists(service, context))
        }
        None => is_unclaimed && is_plaintext && context.service_behind(host).is_some(),
    }
}

fn exists((namespace, name): (&str, &str), context: &Context<'_>) -> bool {
    let lookup = context.environment.service(namespace, name);
    matches!(lookup, ServiceLookup::Found { .. })
}

/// Returns the namespace and the backend of a URL.
fn find_service(url: &Url, path: &str, context: &Context<'_>) -> Result<(String, Backend), String> {
    let host = url.host.as_deref().unwrap_or_default();
    match context.service_behind(host) {
        Some((namespace, name)) if url.scheme == Some("http") => {
            let backend = Backend {
                service: name.to_owned(),
                port: Port::Number(url.port.unwrap_or(80)),
            };
            Ok((namespace.to_owned(), backend))
        }
        _ => Err(format!(
            "`{host}` is neither a plain HTTP Service nor the host of another Ingress; write \
             http://NAME.NAMESPACE.svc:PORT{path}"
        )),
    }
}

/// Returns the authorizers that the class of an Ingress lists, each as `NAMESPACE/NAME`.
pub(crate) fn shared_authorizers(source: &Source) -> impl Iterator<Item = &str> {
    let class = source.class_annotations.as_ref();
    let list = class.and_then(|it| it.get(SHARED_AUTHORIZERS));
    list.into_iter().flat_map(|it| it.split(',')).map(str::trim)
}

fn check_shared(findings: &mut Findings, source: &Source, service: &str) {
    let advice =
        format!("list `{service}` in the annotation `{SHARED_AUTHORIZERS}` of the IngressClass");
    if source.class_annotations.is_none() {
        findings.note("auth-url", advice);
    } else if !shared_authorizers(source).any(|item| item == service) {
        let message = format!("the authorizer is in another namespace; {advice}");
        findings.refuse("auth-url", message);
    }
}
