//! The pod as it was before it had a sidecar.

use json_patch::Patch;
use serde_json::Value;

use super::annotations::{
    ACCESS_LOG, DATA, IDENTITY, INJECTED, METRICS_PORT, ORIGINAL, OURS, REDIRECTION,
};
use super::patch::Edit;
use super::pre_stop;
use super::skip::is_injected;
use super::undo::Original;

/// What `inject` may add to lists, by name.
const ADDED: [(&str, &[&str]); 3] = [
    ("initContainers", &OURS),
    ("containers", &OURS),
    ("volumes", &[IDENTITY, DATA]),
];

/// The pod without a sidecar, and what was changed; none where it has none.
pub fn uninject(pod: &Value) -> Option<(Value, Patch)> {
    is_injected(pod).then(|| {
        let mut edit = Edit::of(pod.clone());
        undo(&mut edit);
        edit.finish()
    })
}

pub(super) fn undo(pod: &mut Edit) {
    let original = Original::of(pod.value());
    for (list, names) in ADDED {
        remove_named(pod, list, names);
    }
    for list in ["initContainers", "containers"] {
        restore_probes(pod, list, &original);
    }
    pre_stop::remove(pod, &original);
    let mut added = vec![INJECTED, ACCESS_LOG, REDIRECTION, ORIGINAL];
    if original.has_default_container {
        added.push(super::inject::DEFAULT_CONTAINER);
    }
    for name in added {
        let place = ["metadata", "annotations", name];
        if pod.get(&place).is_some() {
            pod.remove(&place);
        }
    }
    original.release(pod);
}

fn remove_named(pod: &mut Edit, list: &str, names: &[&str]) {
    let items = pod.value()["spec"][list].as_array().into_iter().flatten();
    let ours = |item: &Value| {
        item["name"]
            .as_str()
            .is_some_and(|name| names.contains(&name))
    };
    let places = items.enumerate().filter(|(_, item)| ours(item));
    let places: Vec<usize> = places.map(|(at, _)| at).collect();
    for at in places.into_iter().rev() {
        pod.remove(&["spec", list, &at.to_string()]);
    }
}

/// Only where the probe is still the one that was put there.
fn restore_probes(pod: &mut Edit, list: &str, original: &Original) {
    let containers = pod.value()["spec"][list].as_array().cloned();
    for (at, container) in containers.unwrap_or_default().iter().enumerate() {
        let Some(kept) = container["name"]
            .as_str()
            .and_then(|name| original.probes(name))
        else {
            continue;
        };
        for (field, before) in kept {
            let at = at.to_string();
            let place: Vec<&str> = ["spec", list, &at]
                .into_iter()
                .chain(field.split('/'))
                .collect();
            // The names are the pod's word: what is looked at has to be what is changed.
            let now = pod.get(&[&place[..], &["httpGet", "port"]].concat());
            if now.is_none_or(|port| *port != METRICS_PORT) {
                continue;
            }
            pod.remove(&[&place[..], &["httpGet"]].concat());
            for (form, asked) in before.as_object().into_iter().flatten() {
                pod.set(&[&place[..], &[form]].concat(), asked.clone());
            }
        }
    }
}
