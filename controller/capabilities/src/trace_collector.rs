//! Detection of a trace collector that cannot receive spans. This is a warning rather than an
//! error, because a missing collector must not block the other settings, such as strict mTLS.

use controller_model::kinds::mesh_settings::trace::{TraceCollector, TraceProtocol};
use controller_model::kinds::{AppProtocol, TracingSettings};
use controller_model::{AnyObject, Mesh};

/// Returns the field path and a warning if the object names such a collector.
pub(crate) fn unusable(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::MeshSettings(settings) = object else {
        return None;
    };
    let tracing = settings.spec.tracing.as_ref()?;
    let collector = collector_problem(mesh, tracing).map(|it| ("spec.tracing.collector", it));
    let headers = || Some(("spec.tracing.headersFrom", headers_problem(mesh, tracing)?));
    let (path, problem) = collector.or_else(headers)?;
    Some((path.to_owned(), problem))
}

fn collector_problem(mesh: &Mesh, tracing: &TracingSettings) -> Option<String> {
    let TraceCollector {
        kind,
        name,
        namespace,
        port: number,
    } = &tracing.collector;
    let (service, label) = (
        tracing.collector.service(),
        format!("{kind:?} {namespace}/{name}"),
    );
    let (transport, value, is_suitable): (_, _, fn(_) -> _) = match tracing.protocol {
        TraceProtocol::Grpc => ("gRPC", "grpc", carries_grpc),
        TraceProtocol::Http => ("HTTP", "http", AppProtocol::is_http),
    };
    let external = mesh.external_target(&service, *number);
    Some(match mesh.service_port(&service, *number) {
        _ if external.is_some_and(|it| it.spec.exact_hosts().next().is_none()) => {
            format!(
                "{label} has no host without a wildcard, so spans are lost; add the collector's"
            )
        }
        Some(port) if port.app_protocol.is_none_or(is_suitable) => return None,
        Some(_) => format!(
            "port {number} of {label} cannot carry {transport}; set its `appProtocol` to `{value}`"
        ),
        None if mesh.service(&service).is_some() => {
            format!(
                "{label} has no port {number}, so spans are lost; use its OTLP/{transport} port"
            )
        }
        None => format!("{label} does not exist; spans are lost until it does"),
    })
}

fn headers_problem(mesh: &Mesh, tracing: &TracingSettings) -> Option<String> {
    let name = tracing.headers_secret()?;
    let problem = match mesh.secrets().get(&name).map(|entry| &entry.object.spec) {
        Some(spec) if spec.headers_id().is_some() => return None,
        Some(spec) => spec
            .problem
            .as_deref()
            .unwrap_or("it needs the key `otlp-headers`, and no certificate"),
        None => "it does not exist",
    };
    Some(format!(
        "spans are sent without the headers of Secret {name}: {problem}"
    ))
}

fn carries_grpc(protocol: AppProtocol) -> bool {
    matches!(
        protocol,
        AppProtocol::Grpc | AppProtocol::Http2 | AppProtocol::H2c
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use controller_model::testing::TestLog;

    const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: otel, namespace: shop}
spec: {selector: {app: otel}, ports: [{name: a, port: 1}, {name: b, port: 2, appProtocol: grpc}, {name: c, port: 3, appProtocol: http}]}
";

    #[test]
    fn collector_must_be_a_port_that_carries_grpc() {
        let mut log = TestLog::new();
        log.put(SERVICE).into_result().unwrap();
        let check = |name: &str, port: u16, expected: Option<&str>| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default}}\nspec: {{tracing: {{collector: {{name: {name}, namespace: shop, port: {port}}}}}}}\n"
            );
            let parsed = controller_model::manifest::read([("s.yaml", text.as_str())]);
            let found = unusable(log.state.mesh(), &parsed.objects[0].object);
            assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
            let (_, warning) = found.unwrap_or_default();
            assert!(warning.contains(expected.unwrap_or_default()), "{warning}");
        };
        check("otel", 1, None);
        check("otel", 2, None);
        check("otel", 3, Some("cannot carry gRPC"));
        check("otel", 4, Some("has no port 4"));
        check("other", 1, Some("does not exist"));
    }
}
