#![allow(clippy::unwrap_used)]

use super::*;
use controller_model::Command;
use controller_model::testing::{TestLog, instance};

const STRICT: &str = "{mtls: {mode: Strict}}";

/// Returns a mesh with these settings and one host, `default/web-1`, which has the port 8080.
fn mesh_with(level: u32, settings: &str, mode: MeshMode) -> TestLog {
    let mut log = TestLog::at_level(level);
    let host = Instance {
        mesh: mode as i32,
        envoy: (mode == MeshMode::Envoy).then(Box::default),
        redirected_ports: "8080".to_owned(),
        ..instance("web-1", 1)
    };
    log.run(Command::Register(host)).into_result().unwrap();
    let object = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\n\
         metadata: {{name: default}}\nspec: {settings}\n"
    );
    log.put(&object).into_result().unwrap();
    log
}

fn stream(max_level: u32, report: api::HostReport) -> [api::Proxy; 1] {
    [api::Proxy {
        node: "default/web-1".to_owned(),
        kind: NATIVE_AGENT.to_owned(),
        max_level,
        host: Some(report),
        ..Default::default()
    }]
}

#[test]
fn an_unredirected_port_is_a_bypass_only_if_it_is_protected() {
    for (settings, ports, is_found) in [
        (STRICT, "8080", true),
        ("{defaultAuthorization: Deny}", "8080", true),
        ("{}", "8080", false),
        (STRICT, "", false),
    ] {
        let log = mesh_with(LEVEL, settings, MeshMode::Native);
        let report = api::HostReport {
            unredirected_ports: ports.to_owned(),
            ..Default::default()
        };
        let streams = stream(LEVEL, report);
        let found = Hosts::new(log.state.mesh(), &streams, &|_| true).bypass();
        let is_named = found.is_some_and(|it| it.starts_with("host default/web-1 (port 8080): "));
        assert_eq!(is_named, is_found, "{settings} {ports}");
        let hidden = Hosts::new(log.state.mesh(), &streams, &|_| false);
        assert_eq!(hidden.bypass(), None);
    }
}

#[test]
fn denied_egress_is_a_gap_unless_the_host_redirects_it() {
    for (mode, proxy_level, redirects_egress, is_found) in [
        ("Deny", LEVEL, false, true),
        ("Deny", LEVEL, true, false),
        ("Deny", LEVEL - 1, false, false),
        ("Allow", LEVEL, false, false),
    ] {
        let settings = format!("{{egress: {{mode: {mode}}}}}");
        let log = mesh_with(LEVEL, &settings, MeshMode::Native);
        let report = api::HostReport {
            redirects_egress,
            ..Default::default()
        };
        let streams = stream(proxy_level, report);
        let gap = Hosts::new(log.state.mesh(), &streams, &|_| true).egress_gap();
        assert_eq!(gap.is_some(), is_found, "{mode} {redirects_egress}");
    }
}

#[test]
fn finalization_changes_a_loopback_server_only_if_plaintext_reaches_it() {
    use MeshMode::{Envoy, Native};
    for (level, settings, mode, proxy_level, ports, is_found) in [
        (5, "{}", Native, 6, "8080", true),
        (5, "{}", Envoy, 6, "8080", true),
        (6, "{}", Native, 6, "8080", false),
        (5, STRICT, Native, 6, "8080", false),
        (5, "{}", Native, 6, "", false),
        (5, "{}", Envoy, 6, "", true),
        (5, STRICT, Envoy, 6, "", false),
        // An older sidecar keeps its behaviour, but an Envoy with an older agent does not.
        (5, "{}", Native, 5, "", false),
        (5, "{}", Envoy, 5, "", true),
    ] {
        let log = mesh_with(level, settings, mode);
        let report = api::HostReport {
            loopback_ports: ports.to_owned(),
            ..Default::default()
        };
        let streams = stream(proxy_level, report);
        let found = Hosts::new(log.state.mesh(), &streams, &|_| true).loopback_changes();
        let case = format!("{level} {settings} {mode:?} {proxy_level} {ports}");
        assert_eq!(!found.is_empty(), is_found, "{case}");
    }
}
