//! The secrets of lifecycle hooks.

use xds_api::hooks::SECRET_HEADER;

use super::*;
use controller_core::config::NodeDaemonConfig;

const HOOK: &str = "/spec/containers/0/lifecycle/preStop/httpGet";

/// Returns an injector with real secrets.
fn random_injector() -> Injector {
    let mut injection = injection();
    injection.node_daemon = Some(NodeDaemonConfig {
        namespace: "maille-node".to_owned(),
        excluded_namespaces: Vec::new(),
    });
    Injector::new(&injection, "test.mesh").unwrap()
}

#[test]
fn each_pod_has_its_own_hook_path_which_its_sidecar_serves() {
    let [first, second] = [(); 2].map(|()| injected(&random_injector(), &web()).0);
    assert_ne!(first.pointer(HOOK), second.pointer(HOOK));
    let text = first["spec"]["initContainers"][0]["args"][2].as_str();
    let config: Value = serde_saphyr::from_str(text.unwrap()).unwrap();
    let hook = config["probes"].as_array().unwrap().last().unwrap();
    let served = format!("/probe/{}/pre-stop", hook["container"].as_str().unwrap());
    assert_eq!(first.pointer(HOOK).unwrap()["path"], served);
}

#[test]
fn an_injected_file_keeps_its_hook_path() {
    let mut pod = web();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    let (once, _) = inject_file(&pod.to_string(), &random_injector()).unwrap();
    let (twice, _) = inject_file(&once, &random_injector()).unwrap();
    assert!(once.contains("/probe/app-"), "{once}");
    assert_eq!(twice, once);
}

#[test]
fn a_hook_with_a_header_outside_ascii_is_rewritten() {
    let mut pod = web();
    pod.pointer_mut(HOOK).unwrap()["httpHeaders"] = json!([{"name": "x-user", "value": "Zoë"}]);
    let (stored, _) = injected(&random_injector(), &pod);
    assert_ne!(stored.pointer(HOOK).unwrap()["path"], "/bye");
}

#[test]
fn a_hook_in_the_node_mode_gets_one_secret_header() {
    let mut pod = web();
    pod["metadata"]["labels"]["maille.dev/sidecar"] = json!("node");
    let own_header = json!({"name": "x-reason", "value": "stop"});
    pod.pointer_mut(HOOK).unwrap()["httpHeaders"] = json!([own_header]);
    let (stored, _) = injected(&random_injector(), &pod);
    let hook = stored.pointer(HOOK).unwrap();
    assert_eq!(hook["path"], "/bye");
    assert_eq!(hook["httpHeaders"][0], own_header);
    assert_eq!(hook["httpHeaders"][1]["name"], SECRET_HEADER);
    let again = inject(&random_injector(), &stored);
    assert_eq!(again, InjectOutcome::Skipped(SkipReason::Injected));

    // `kubectl apply` replaces the whole list of headers.
    let mut updated = stored.clone();
    updated.pointer_mut(HOOK).unwrap()["httpHeaders"] = json!([own_header]);
    let patch = update::keep_injected(&stored, &updated);
    json_patch::patch(&mut updated, &patch).unwrap();
    assert_eq!(updated, stored);
}
