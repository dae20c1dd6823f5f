//! Detection of a trace collector that cannot receive spans. This is a warning rather than an
//! error, because a missing collector must not block the other settings, such as strict mTLS.

use crate::model::kinds::AppProtocol;
use crate::model::{AnyObject, Mesh, Name};

/// Returns the field path and a warning if the object names such a collector.
pub(super) fn unusable(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::MeshSettings(settings) = object else {
        return None;
    };
    let collector = &settings.spec.tracing.as_ref()?.collector;
    let service = Name::new(&*collector.namespace, &*collector.name);
    let number = collector.port;
    let problem = match mesh.service_port(&service, number) {
        Some(port) if port.app_protocol.is_none_or(carries_grpc) => return None,
        Some(_) => format!(
            "port {number} of Service {service} cannot carry gRPC; set its `appProtocol` to `grpc`"
        ),
        None if mesh.service(&service).is_some() => format!(
            "Service {service} has no port {number}, so spans are lost; use its OTLP/gRPC port"
        ),
        None => format!("Service {service} does not exist; spans are lost until it does"),
    };
    Some(("spec.tracing.collector".to_owned(), problem))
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
    use crate::model::tests::TestLog;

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
            let parsed = crate::manifest::read([("s.yaml", text.as_str())]);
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
