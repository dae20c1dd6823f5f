//! `auth-url` and its options.

use serde_json::{Value, json};

use super::AccessPolicy;
use crate::ingress::annotations::{Annotations, PREFIX};
use crate::ingress::context::{Context, ServiceLookup};
use crate::ingress::source::{Backend, Port, Source};
use crate::ingress::syntax::Url;

/// The annotation of a class that lists the authorizers that all namespaces may call. The gateway
/// calls an authorizer with its own identity, so an Ingress must not choose any Service.
const SHARED_AUTHORIZERS: &str = "maille.dev/auth-services";
/// The variables that an `ExternalAuthPolicy` expands in `signInUrl`.
const VARIABLES: [&str; 5] = [
    "scheme",
    "host",
    "http_host",
    "request_uri",
    "escaped_request_uri",
];

/// The Service that checks requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Authorizer {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// Returns the policy, and its authorizer if that needs a ReferenceGrant.
pub(super) fn read(
    reader: &mut Annotations<'_>,
    source: &Source,
    context: &Context<'_>,
) -> Option<(AccessPolicy, Option<Authorizer>)> {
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
    let mut authorizer = None;
    // Without a backend, the gateway sends the check through its routes for the request's host.
    if let Some(host) = &url.host {
        let found = find_service(&url, &path, context);
        let found = found.map_err(|message| reader.findings.refuse("auth-url", message));
        let (namespace, backend) = found.ok()?;
        let Some(mut reference) = context.resolve(&namespace, &backend, reader.findings) else {
            let message =
                "the authorizer's port is unknown; create its Service, or add it to the input";
            reader.findings.refuse("auth-url", message);
            return None;
        };
        if namespace != source.namespace {
            reference["namespace"] = json!(namespace);
            let name = backend.service;
            let exists = context.environment.service(&namespace, &name) != ServiceLookup::Missing;
            check_shared(reader, source, &format!("{namespace}/{name}"));
            authorizer = exists.then_some(Authorizer { namespace, name });
        }
        spec["backendRef"] = reference;
        spec["http"]["host"] = json!(host);
    }
    let policy = AccessPolicy {
        kind: "ExternalAuthPolicy",
        suffix: "",
        spec,
    };
    Some((policy, authorizer))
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
        let is_known = |rest: &str| VARIABLES.iter().any(|name| rest.starts_with(name));
        if text.split('$').skip(1).all(is_known) {
            Ok(text.to_owned())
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

/// Returns the namespace and the backend of a URL, which names a Service or an Ingress's host.
fn find_service(url: &Url, path: &str, context: &Context<'_>) -> Result<(String, Backend), String> {
    let host = url.host.as_deref().unwrap_or_default();
    let mut served = Vec::new();
    for source in context.sources {
        let paths = source.rules.get(host).into_iter().flatten();
        served.extend(
            paths
                .filter(|it| path.starts_with(&it.text))
                .map(|it| (source, it)),
        );
    }
    let longest = served
        .iter()
        .min_by_key(|(_, it)| std::cmp::Reverse(it.text.len()));
    if let Some((source, found)) = longest {
        let changes_requests = ["rewrite-target", "backend-protocol", "upstream-vhost"]
            .iter()
            .any(|name| source.annotations.contains_key(&format!("{PREFIX}{name}")));
        if let Some(backend) = found.backend.clone().filter(|_| !changes_requests) {
            return Ok((source.namespace.clone(), backend));
        }
    }
    // The short form `name.namespace` looks like a domain, so the Service must be known.
    let short = host
        .split_once('.')
        .map(|(name, namespace)| (namespace, name));
    let short = short.filter(|(namespace, name)| {
        let lookup = context.environment.service(namespace, name);
        matches!(lookup, ServiceLookup::Found { .. })
    });
    match url.service().or(short) {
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

fn check_shared(reader: &mut Annotations<'_>, source: &Source, service: &str) {
    let advice =
        format!("list `{service}` in the annotation `{SHARED_AUTHORIZERS}` of the IngressClass");
    let Some(class) = &source.class_annotations else {
        return reader.findings.note("auth-url", advice);
    };
    let mut listed = class
        .get(SHARED_AUTHORIZERS)
        .into_iter()
        .flat_map(|it| it.split(','));
    if !listed.any(|item| item.trim() == service) {
        let message = format!("the authorizer is in another namespace; {advice}");
        reader.findings.refuse("auth-url", message);
    }
}
