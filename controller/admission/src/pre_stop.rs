//! A `preStop` sleep that delays the application's SIGTERM. Clients learn of the pod's removal
//! meanwhile, so an application that exits at once has no requests in flight.

use serde_json::{Value, json};

use super::patch::PatchBuilder;
use super::settings::SidecarSettings;
use super::undo::UndoRecord;

/// The path of the pod's grace period, which includes `preStop` hooks.
pub(super) const GRACE_PERIOD_PATH: [&str; 2] = ["spec", "terminationGracePeriodSeconds"];
/// The Kubernetes default.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// Returns the pod's grace period in seconds. At zero, it is killed at once and no hook may run.
pub(super) fn grace_period(pod: &Value) -> i64 {
    match &pod[GRACE_PERIOD_PATH[0]][GRACE_PERIOD_PATH[1]] {
        Value::Null => DEFAULT_GRACE_SECONDS,
        // The API server rejects a value that is not a number.
        value => value.as_i64().unwrap_or_default(),
    }
}

/// Adds a sleep to each container without a `preStop` hook, and extends the grace period so that
/// the application keeps its time. It is also extended for a sidecar's wait, because Kubernetes
/// rejects a sleep longer than the grace period.
pub(super) fn add(
    pod: &mut PatchBuilder,
    original: &mut UndoRecord,
    settings: &mut SidecarSettings,
) {
    let grace = grace_period(pod.value());
    if grace <= 0 {
        return;
    }
    let seconds = settings.stop_delay;
    if seconds > 0 {
        add_sleep(pod, original, seconds);
    }
    let has_sleep = !original.pauses.is_empty();
    // Without its own delay, a classic sidecar would exit while its application is still serving.
    if has_sleep && !settings.native_sidecar && settings.wait_before_exit == 0 {
        settings.wait_before_exit = seconds;
    }
    let sleep = if has_sleep { seconds } else { 0 };
    let longest = sleep.max(settings.wait_before_exit);
    if longest > 0 {
        let extended = json!(grace.saturating_add(i64::from(longest)));
        original.grace = vec![extended.clone()];
        original.grace.extend(pod.get(&GRACE_PERIOD_PATH).cloned());
        pod.set(&GRACE_PERIOD_PATH, extended);
    }
}

fn add_sleep(pod: &mut PatchBuilder, original: &mut UndoRecord, seconds: u32) {
    let sleep = json!({"sleep": {"seconds": seconds}});
    for (index, container) in containers(&pod.value()["spec"]).iter().enumerate() {
        let (Some(name), lifecycle) = (container["name"].as_str(), container.get("lifecycle"))
        else {
            continue;
        };
        let path = ["spec", "containers", &index.to_string(), "lifecycle"];
        match lifecycle {
            None => pod.set(&path, json!({"preStop": sleep})),
            Some(Value::Object(hooks)) if !hooks.contains_key("preStop") => {
                pod.set(&[&path[..], &["preStop"]].concat(), sleep.clone());
            }
            Some(_) => continue,
        }
        original.pauses.insert(name.to_owned(), lifecycle.is_some());
    }
}

/// Removes the sleeps and restores the grace period.
pub(super) fn remove(pod: &mut PatchBuilder, original: &UndoRecord) {
    for (index, container) in containers(&pod.value()["spec"]).iter().enumerate() {
        let name = container["name"].as_str().unwrap_or_default();
        let Some(had_lifecycle) = original.pauses.get(name) else {
            continue;
        };
        if container.pointer("/lifecycle/preStop/sleep").is_none() {
            // The hook was replaced after injection.
            continue;
        }
        let path = ["spec", "containers", &index.to_string(), "lifecycle"];
        pod.remove(&[&path[..], &["preStop"]].concat());
        if !had_lifecycle && pod.get(&path) == Some(&json!({})) {
            pod.remove(&path);
        }
    }
    match original.grace.as_slice() {
        // The grace period was changed after injection.
        [extended, ..] if pod.get(&GRACE_PERIOD_PATH) != Some(extended) => {}
        [_, before, ..] => pod.set(&GRACE_PERIOD_PATH, before.clone()),
        [_] => pod.remove(&GRACE_PERIOD_PATH),
        [] => {}
    }
}

fn containers(spec: &Value) -> Vec<Value> {
    spec["containers"].as_array().cloned().unwrap_or_default()
}
