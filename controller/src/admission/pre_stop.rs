//! A pause before an application is told to stop. Its callers hear meanwhile that the pod goes, so one that ends at once has nothing under way.

use serde_json::{Value, json};

use super::patch::Edit;
use super::settings::Settings;
use super::undo::Original;

/// The path of the pod's grace period, which includes `preStop` hooks.
pub(super) const GRACE: [&str; 2] = ["spec", "terminationGracePeriodSeconds"];
/// Where it does not say (Kubernetes).
const DEFAULT_GRACE: i64 = 30;

/// Seconds that a pod has to end in. Without any it is killed at once, and nothing may happen before.
pub(super) fn grace(pod: &Value) -> i64 {
    match &pod[GRACE[0]][GRACE[1]] {
        Value::Null => DEFAULT_GRACE,
        // What is no number the API server refuses.
        said => said.as_i64().unwrap_or_default(),
    }
}

/// Has each container wait that does nothing of its own before it stops. The pod gets as much longer to end, so that the application has the time that it had;
/// so it does where its sidecar waits, for Kubernetes takes no longer pause than a pod has time.
pub(super) fn add(pod: &mut Edit, original: &mut Original, settings: &mut Settings) {
    let grace = grace(pod.value());
    if grace <= 0 {
        return;
    }
    let seconds = settings.stop_delay;
    if seconds > 0 {
        pause(pod, original, seconds);
    }
    let is_paused = !original.pauses.is_empty();
    // Told at once, a classic sidecar would be gone while its application still works as ever.
    if is_paused && !settings.native_sidecar && settings.wait_before_exit == 0 {
        settings.wait_before_exit = seconds;
    }
    let sidecar = settings.wait_before_exit;
    let longest = match is_paused {
        false => sidecar,
        true => seconds.max(sidecar),
    };
    if longest > 0 {
        let longer = json!(grace.saturating_add(i64::from(longest)));
        original.grace = vec![longer.clone()];
        original.grace.extend(pod.get(&GRACE).cloned());
        pod.set(&GRACE, longer);
    }
}

fn pause(pod: &mut Edit, original: &mut Original, seconds: u32) {
    let pause = json!({"sleep": {"seconds": seconds}});
    for (at, container) in containers(&pod.value()["spec"]).iter().enumerate() {
        let (Some(name), lifecycle) = (container["name"].as_str(), container.get("lifecycle"))
        else {
            continue;
        };
        let place = ["spec", "containers", &at.to_string(), "lifecycle"];
        match lifecycle {
            None => pod.set(&place, json!({"preStop": pause})),
            Some(Value::Object(known)) if !known.contains_key("preStop") => {
                pod.set(&[&place[..], &["preStop"]].concat(), pause.clone());
            }
            Some(_) => continue,
        }
        original.pauses.insert(name.to_owned(), lifecycle.is_some());
    }
}

/// Takes the pauses out again.
pub(super) fn remove(pod: &mut Edit, original: &Original) {
    for (at, container) in containers(&pod.value()["spec"]).iter().enumerate() {
        let name = container["name"].as_str().unwrap_or_default();
        let Some(had_lifecycle) = original.pauses.get(name) else {
            continue;
        };
        if container.pointer("/lifecycle/preStop/sleep").is_none() {
            // Somebody has put something else there.
            continue;
        }
        let place = ["spec", "containers", &at.to_string(), "lifecycle"];
        pod.remove(&[&place[..], &["preStop"]].concat());
        if !had_lifecycle && pod.get(&place) == Some(&json!({})) {
            pod.remove(&place);
        }
    }
    match original.grace.as_slice() {
        // Somebody has changed it since.
        [longer, ..] if pod.get(&GRACE) != Some(longer) => {}
        [_, before, ..] => pod.set(&GRACE, before.clone()),
        [_] => pod.remove(&GRACE),
        [] => {}
    }
}

fn containers(spec: &Value) -> Vec<Value> {
    spec["containers"].as_array().cloned().unwrap_or_default()
}
