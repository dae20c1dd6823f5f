//! Tests of Envoy's access log config and of which setting applies to a workload.

use xds_api::envoy::extensions::access_loggers::stream::v3::StdoutAccessLog;
use xds_api::maille::v1;

use super::*;
use crate::translate::native;
use controller_model::kinds::AccessLog;

fn settings(spec: &str) -> String {
    format!(
        "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default, namespace: maille-system}}\nspec: {{mtls: {{mode: Strict}}, accessLog: {spec}}}\n"
    )
}

/// Returns the access log of the only filter chain of `shop/web-4`.
fn request_log(log: &TestLog) -> Option<StdoutAccessLog> {
    let log = manager(log).access_log.into_iter().next()?;
    let Some(xds_api::envoy::config::accesslog::v3::access_log::ConfigType::TypedConfig(log)) =
        log.config_type
    else {
        panic!("{log:?}")
    };
    Some(StdoutAccessLog::decode(log.value).unwrap())
}

#[test]
fn json_and_apache_formats_match_snapshot() {
    let mut log = mesh();
    assert_eq!(request_log(&log), None);
    let mut text = String::new();
    for form in ["json", "apache"] {
        log.run(puts(&settings(&format!("{{format: {form}}}"))))
            .into_result()
            .unwrap();
        writeln!(text, "{form}: {:#?}", request_log(&log).unwrap()).unwrap();
    }
    insta::assert_snapshot!("access_log", text);
}

#[test]
fn query_values_are_hidden_from_finalization() {
    for (level, is_verbatim) in [(5, true), (6, false)] {
        let mut log = mesh_at(level);
        let applied = log.run(puts(&settings("{format: json}")));
        applied.into_result().unwrap();
        let text = format!("{:?}", request_log(&log));
        assert_eq!(text.contains("%REQ(:PATH)%"), is_verbatim, "{text}");
    }
}

#[test]
fn most_specific_access_log_setting_wins() {
    let mut log = mesh();
    let pod = |log: &mut TestLog, log_format: Option<AccessLog>| {
        let mut pod = envoy("web-4");
        pod.access_log = log_format.map(|log_format| log_format as i32);
        pod.generation = log.index + 1;
        log.run(Command::Register(pod)).into_result().unwrap();
    };
    let effective_format = |log: &TestLog| {
        let name: Arc<str> = "in/shop/web-4".into();
        let translated =
            native::translate(log.state.mesh(), TypeUrl::Listener, &name, None).unwrap();
        let listener = Listener::decode(translated.resource.body().clone()).unwrap();
        let mut metadata = listener.metadata.unwrap().typed_filter_metadata;
        let inbound = v1::Inbound::decode(metadata.remove("maille.v1").unwrap().value).unwrap();
        inbound.access_log()
    };
    let check = |log: &mut TestLog, spec: &str, expected: v1::AccessLog| {
        log.run(puts(&settings(spec))).into_result().unwrap();
        assert_eq!(effective_format(log), expected, "{spec}");
    };
    use v1::AccessLog::{Apache, Json, None as Nothing};
    check(&mut log, "{}", Nothing);
    check(&mut log, "{format: json}", Json);
    let by_namespace = "{format: json, overrides: [{namespace: bank, format: none}, {namespace: shop, format: apache}]}";
    check(&mut log, by_namespace, Apache);
    let by_labels = "{overrides: [{namespace: shop, format: apache}, {namespace: shop, matchLabels: {app: web}, format: json}, {namespace: shop, matchLabels: {app: db}, format: none}]}";
    check(&mut log, by_labels, Json);
    pod(&mut log, Some(AccessLog::None));
    assert_eq!(effective_format(&log), Nothing);
    let workload = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: web-4, namespace: shop}\nspec: {accessLog: apache}\n";
    log.run(puts(workload)).into_result().unwrap();
    assert_eq!(effective_format(&log), Apache);
}
