//! Updates of an injected pod.

use super::*;

/// Returns the injected pod, that pod with `change` merged into its spec and `app_change` into its
/// container, and the latter after the webhook.
fn update(change: Value, app_change: Value) -> [Value; 3] {
    let mut pod = web();
    pod["spec"]["terminationGracePeriodSeconds"] = json!(10);
    // Only a container without its own `preStop` hook has the grace period extended.
    let containers = pod["spec"]["containers"].as_array_mut().unwrap();
    containers.push(json!({"name": "worker"}));
    let (stored, _) = injected(&injector(|_| ()), &pod);
    assert_eq!(stored["spec"]["terminationGracePeriodSeconds"], 16);
    let mut updated = stored.clone();
    json_patch::merge(&mut updated["spec"], &change);
    json_patch::merge(&mut updated["spec"]["containers"][0], &app_change);
    let mut admitted = updated.clone();
    let patch = update::keep_injected(&stored, &updated);
    json_patch::patch(&mut admitted, &patch).unwrap();
    [stored, updated, admitted]
}

#[test]
fn applying_the_same_manifest_changes_nothing() {
    let grace = json!({"terminationGracePeriodSeconds": 10});
    let full = web()["spec"]["containers"][0].clone();
    let only_port = json!({"readinessProbe": {"httpGet": {"port": "http"}}});
    for container in [full, only_port] {
        let [stored, updated, admitted] = update(grace.clone(), container);
        assert_ne!(updated, stored);
        assert_eq!(admitted, stored);
    }
}

#[test]
fn a_new_image_is_applied() {
    let mut container = web()["spec"]["containers"][0].clone();
    container["image"] = json!("web:8");
    let [mut expected, _, admitted] = update(json!({}), container);
    expected["spec"]["containers"][0]["image"] = json!("web:8");
    assert_eq!(admitted, expected);
}

#[test]
fn a_real_change_of_an_immutable_field_is_left_for_the_api_server_to_reject() {
    let grace = json!({"terminationGracePeriodSeconds": 11});
    for container in [
        json!({"readinessProbe": {"httpGet": {"port": 9090}}}),
        json!({"readinessProbe": {"httpGet": {"port": "http", "path": "/other"}}}),
        json!({"readinessProbe": {"httpGet": null, "exec": {"command": ["true"]}}}),
        json!({"readinessProbe": {"periodSeconds": 9}}),
        json!({"readinessProbe": null}),
        json!({"startupProbe": {"tcpSocket": {"port": 9000}}}),
    ] {
        let [_, updated, admitted] = update(grace.clone(), container);
        assert_eq!(admitted, updated);
    }
}
