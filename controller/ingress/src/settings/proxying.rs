//! The annotations about forwarding a request to its backend.

use serde_json::{Value, json};

use crate::annotations::Annotations;
use crate::context::Context;
use crate::response::ResponseHeaders;
use crate::source::{Backend, Port};
use crate::syntax::{Url, is_dns_name, local_name};

/// ingress-nginx's default for `proxy-body-size`.
const BODY_BYTES: u64 = 1 << 20;
/// ingress-nginx's default for `proxy-read-timeout` and `proxy-send-timeout`.
const PAUSE_SECONDS: u32 = 60;
/// ingress-nginx's default for `proxy-next-upstream-tries`.
const TRIES: u32 = 3;
/// A route's limit on retries.
const MAX_RETRIES: u32 = 10;
/// An `HTTPPolicy`'s limit on `maxRequestsPerClient`.
const MAX_REQUESTS_PER_CLIENT: u32 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct Proxying {
    /// The `spec` of the routes' `HTTPPolicy`, without a target and a rewrite.
    pub(crate) policy: Value,
    /// The `Host` that the backend gets.
    pub(crate) host: Option<String>,
    pub(crate) forwarded_prefix: Option<String>,
    /// The headers of `custom-headers`.
    pub(crate) response_headers: ResponseHeaders,
    /// The `backendRef` of a mirror.
    pub(crate) mirror: Option<Value>,
    /// A rule's `sessionPersistence`.
    pub(crate) session: Option<Value>,
    /// A rule's `retry`.
    pub(crate) retry: Option<Value>,
    /// Whether `retry` applies to POST and PATCH too.
    pub(crate) retries_all_methods: bool,
    /// The `balancer` of a `TrafficPolicy`, with its annotation.
    pub(crate) balancer: Option<(&'static str, Value)>,
    pub(crate) is_grpc: bool,
    pub(crate) uses_tls: bool,
    /// The SNI for the backend.
    pub(crate) server_name: Option<String>,
}

impl Proxying {
    pub(super) fn read(
        reader: &mut Annotations<'_>,
        namespace: &str,
        context: &Context<'_>,
    ) -> Self {
        if reader
            .peek("upstream-vhost")
            .is_some_and(|it| it.contains(':'))
        {
            let message = "the backend's `Host` has no port";
            reader.findings.differ("upstream-vhost", message);
        }
        let mut proxying = Self {
            policy: policy(reader, namespace, context),
            host: reader.strict("upstream-vhost", host),
            forwarded_prefix: reader.strict("x-forwarded-prefix", literal),
            response_headers: custom_headers(reader, namespace, context).unwrap_or_default(),
            mirror: mirror(reader, namespace),
            session: session(reader),
            balancer: balancer(reader, context),
            ..Self::default()
        };
        proxying.read_protocol(reader);
        proxying.read_retries(reader);
        // Its common values are minutes, which would keep meshed clients from failing over.
        if reader.text("proxy-connect-timeout").is_some() {
            let message = "has no effect; a TrafficPolicy sets this for all clients of a Service";
            reader.findings.note("proxy-connect-timeout", message);
        }
        proxying
    }

    fn read_protocol(&mut self, reader: &mut Annotations<'_>) {
        let protocol = reader.strict("backend-protocol", |text| {
            match text.to_ascii_uppercase().as_str() {
                "HTTP" | "AUTO_HTTP" => Ok((false, false)),
                "HTTPS" => Ok((false, true)),
                "GRPC" => Ok((true, false)),
                "GRPCS" => Ok((true, true)),
                _ => Err(format!(
                    "`{text}` is not supported; use HTTP, HTTPS, GRPC or GRPCS"
                )),
            }
        });
        (self.is_grpc, self.uses_tls) = protocol.unwrap_or_default();
        self.server_name = reader.strict("proxy-ssl-name", host);
        if reader
            .text("proxy-ssl-verify")
            .is_some_and(|it| it == "on" || it == "true")
        {
            let message = "not supported; write a BackendTLSPolicy, and remove the annotation";
            reader.findings.refuse("proxy-ssl-verify", message);
        }
        reader.discard("proxy-ssl-server-name");
    }

    /// The gateway retries connection failures by itself, so only statuses need a `retry`.
    fn read_retries(&mut self, reader: &mut Annotations<'_>) {
        let conditions = reader.text("proxy-next-upstream").unwrap_or_default();
        let code = |word: &str| word.strip_prefix("http_")?.parse::<u16>().ok();
        let codes: Vec<u16> = conditions.split_whitespace().filter_map(code).collect();
        let attempts = match reader.number("proxy-next-upstream-tries").unwrap_or(TRIES) {
            0 => MAX_RETRIES,
            tries => MAX_RETRIES.min(tries - 1),
        };
        let retries = !codes.is_empty() && attempts > 0;
        self.retry = retries.then(|| json!({"codes": codes, "attempts": attempts}));
        self.retries_all_methods = conditions.contains("non_idempotent");
    }
}

/// Formats seconds for Gateway API, whose durations have at most five digits for each unit.
fn duration(seconds: u32) -> String {
    match seconds {
        ..100_000 => format!("{seconds}s"),
        _ => format!("{}h{}s", (seconds / 3600).min(99_999), seconds % 3600),
    }
}

fn size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let mut units = [('k', 10), ('m', 20), ('g', 30)].into_iter();
    let scaled = units.find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)));
    let (digits, shift) = scaled.unwrap_or((&text, 0));
    digits.parse::<u64>().ok()?.checked_mul(1 << shift)
}

fn policy(reader: &mut Annotations<'_>, namespace: &str, context: &Context<'_>) -> Value {
    let limit = reader.lenient("proxy-body-size", "a size such as 8m", size);
    let mut pause = |name| duration(reader.number(name).unwrap_or(PAUSE_SECONDS));
    let mut policy = json!({
        "maxRequestBodyBytes": limit.unwrap_or(BODY_BYTES),
        "readTimeout": pause("proxy-read-timeout"),
        "sendTimeout": pause("proxy-send-timeout"),
        "requestID": true,
        "realIP": true,
    });
    if let Some(limit) = reader.number("limit-connections").filter(|it| *it > 0) {
        policy["maxRequestsPerClient"] = json!(limit.min(MAX_REQUESTS_PER_CLIENT));
        let message = "excess requests get 429 instead of 503";
        reader.findings.note("limit-connections", message);
    }
    let statuses = reader.lenient("custom-http-errors", "a list of statuses", |text| {
        let parse = |item: &str| {
            item.trim()
                .parse()
                .ok()
                .filter(|it| (400..600).contains(it))
        };
        text.split(',').map(parse).collect::<Option<Vec<u16>>>()
    });
    let backend = reader.text("default-backend").map(|service| Backend {
        service: service.to_owned(),
        port: Port::First,
    });
    match (statuses, backend) {
        (Some(statuses), Some(backend)) => {
            if let Some(backend) = context.resolve(namespace, &backend, reader.findings) {
                policy["errorPages"] = json!({"statuses": statuses, "backendRef": backend});
                let message = "a page keeps the status of the error, its request lacks \
                               `X-Namespace`, `X-Ingress-Name` and `X-Service-*`, and an \
                               unreachable backend causes 503 instead of 502";
                reader.findings.differ("custom-http-errors", message);
            }
        }
        (Some(_), None) => {
            let message = "errors are not replaced; name a Service in `default-backend`";
            reader.findings.differ("custom-http-errors", message);
        }
        (None, Some(_)) => {
            let message = "a Service without endpoints gets 503; list that in `custom-http-errors`";
            reader.findings.differ("default-backend", message);
        }
        (None, None) => {}
    }
    policy
}

fn literal(text: &str) -> Result<String, String> {
    if text.contains('$') {
        return Err("variables are not supported; write the value".to_owned());
    }
    Ok(text.to_owned())
}

/// Reads a host, and drops its port, which a `URLRewrite` cannot set.
fn host(text: &str) -> Result<String, String> {
    let text = literal(text)?.to_ascii_lowercase();
    let name = text.split(':').next().unwrap_or_default();
    if is_dns_name(name) {
        Ok(name.to_owned())
    } else {
        Err(format!("`{text}` is not a host name"))
    }
}

fn mirror(reader: &mut Annotations<'_>, own: &str) -> Option<Value> {
    let url = Url::parse(reader.text("mirror-target")?).ok();
    let url = url.filter(|url| url.scheme == Some("http") && url.rest.ends_with("$request_uri"));
    let backend = url.and_then(|url| {
        let (_, name) = url.service().filter(|(namespace, _)| *namespace == own)?;
        Some(json!({"name": name, "port": url.port.unwrap_or(80)}))
    });
    if backend.is_none() {
        let message = format!("nothing is mirrored; write http://NAME.{own}.svc:PORT$request_uri");
        reader.findings.differ("mirror-target", message);
    }
    backend
}

fn session(reader: &mut Annotations<'_>) -> Option<Value> {
    reader.lenient("affinity", "`cookie`", |text| {
        (text == "cookie").then_some(())
    })?;
    let name = reader
        .text("session-cookie-name")
        .unwrap_or("INGRESSCOOKIE");
    let mut session = json!({"type": "Cookie", "sessionName": name});
    let expires = reader.number("session-cookie-expires");
    let lifetime = reader.number("session-cookie-max-age").or(expires);
    if let Some(seconds) = lifetime.filter(|it| *it > 0) {
        session["absoluteTimeout"] = json!(duration(seconds));
        session["cookieConfig"] = json!({"lifetimeType": "Permanent"});
    }
    // These values are the gateway's own. Others stay unread, and are reported as differences.
    for (name, own) in [
        ("session-cookie-path", "/"),
        ("affinity-mode", "persistent"),
    ] {
        if reader.peek(name) == Some(own) {
            reader.text(name);
        }
    }
    Some(session)
}

/// Reads the headers from a ConfigMap, which has their names as its keys.
fn custom_headers(
    reader: &mut Annotations<'_>,
    namespace: &str,
    context: &Context<'_>,
) -> Option<ResponseHeaders> {
    let text = reader.text("custom-headers")?;
    let name = local_name(text, namespace);
    let Some(headers) = name.and_then(|name| context.environment.config_map(namespace, name))
    else {
        let message =
            format!("no header is set: `{text}` is not a known ConfigMap of `{namespace}`");
        reader.findings.differ("custom-headers", message);
        return None;
    };
    let mut changes = ResponseHeaders::default();
    for (name, value) in headers {
        changes.set(&name, value.trim());
    }
    Some(changes)
}

/// ingress-nginx prefers `upstream-hash-by`.
fn balancer(reader: &mut Annotations<'_>, context: &Context<'_>) -> Option<(&'static str, Value)> {
    let algorithm = reader.lenient(
        "load-balance",
        "`round_robin` or `ewma`",
        |text| match text {
            "round_robin" => Some("roundRobin"),
            "ewma" => Some("peakEwma"),
            _ => None,
        },
    );
    if let Some(hashing) = hash_balancer(reader) {
        return Some(("upstream-hash-by", hashing));
    }
    match algorithm? {
        "peakEwma" if context.environment.defaults_to_peak_ewma() => None,
        algorithm => Some(("load-balance", json!({"type": algorithm}))),
    }
}

fn hash_balancer(reader: &mut Annotations<'_>) -> Option<Value> {
    reader.lenient(
        "upstream-hash-by",
        "`$remote_addr` or one `$http_` variable",
        |text| {
            if matches!(text, "$remote_addr" | "$binary_remote_addr") {
                return Some(json!({"type": "ringHash"}));
            }
            let header = text.strip_prefix("$http_")?.replace('_', "-");
            is_dns_name(&header).then(|| json!({"type": "ringHash", "hashHeader": header}))
        },
    )
}
