//! The controllers' volumes. Kubernetes refuses a StatefulSet that asks for others than it was made with, and has taken the chosen values by then.

use serde_json::Value;

use crate::chart::Manifest;
use crate::failure::{Exit, Failure, Outcome};

/// Refuses an upgrade that asks for other volumes than the StatefulSet that is there.
pub(super) fn check(there: &Value, manifests: &[Manifest]) -> Outcome {
    let wanted = manifests.iter().find(|one| one.kind() == "StatefulSet");
    wanted.map_or(Ok(()), |wanted| compare(there, &wanted.object))
}

fn compare(there: &Value, wanted: &Value) -> Outcome {
    let (there, wanted) = (Volume::of(there), Volume::of(wanted));
    let key = |volume: &Option<Volume<'_>>| {
        let volume = volume.as_ref()?;
        Some((volume.class.map(str::to_owned), bytes(volume.size)))
    };
    if key(&there) == key(&wanted) {
        return Ok(());
    }
    let told = |volume: Option<Volume<'_>>| match volume {
        None => "no volume claim template".to_owned(),
        Some(Volume { size, class: None }) => size.to_owned(),
        Some(Volume {
            size,
            class: Some(class),
        }) => format!("{size} of class `{class}`"),
    };
    let message = format!(
        "Kubernetes cannot change the controllers' volumes: the StatefulSet has {}, but the new values specify {}",
        told(there),
        told(wanted)
    );
    Err(Failure::new(Exit::Refused, message)
        .next("use --set to restore the previous `storage` values; to expand the volumes, see docs/guides/install-kubernetes.md"))
}

/// What each controller gets.
struct Volume<'a> {
    size: &'a str,
    class: Option<&'a str>,
}

impl Volume<'_> {
    /// What a StatefulSet makes; nothing where the controllers keep their things elsewhere.
    fn of(set: &Value) -> Option<Volume<'_>> {
        let claim = &set["spec"]["volumeClaimTemplates"][0]["spec"];
        Some(Volume {
            size: claim["resources"]["requests"]["storage"].as_str()?,
            class: claim["storageClassName"].as_str(),
        })
    }
}

/// A size, which Kubernetes may write otherwise than it was given: `2048Mi` is `2Gi`.
fn bytes(size: &str) -> u64 {
    let number = size.trim_end_matches(|sign: char| sign.is_ascii_alphabetic());
    let factor: f64 = match &size[number.len()..] {
        "m" => 1e-3,
        "k" => 1e3,
        "M" => 1e6,
        "G" => 1e9,
        "T" => 1e12,
        "Ki" => 1024.0,
        "Mi" => 1024.0 * 1024.0,
        "Gi" => 1024.0 * 1024.0 * 1024.0,
        "Ti" => 1024.0 * 1024.0 * 1024.0 * 1024.0,
        _ => 1.0,
    };
    let number: f64 = number.parse().unwrap_or_default();
    (number * factor).round() as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::chart::Chart;

    #[test]
    fn only_values_that_leave_the_volumes_as_they_are_are_taken() {
        let set = |storage: Value| {
            let all = Chart::control_plane().render(&json!({"storage": storage}), "x");
            let mut all = all.unwrap().into_iter().map(|one| one.object);
            all.find(|one| one["kind"] == "StatefulSet").unwrap()
        };
        let there = set(json!({"size": "2Gi", "class": "fast"}));
        let same = set(json!({"size": "2048Mi", "class": "fast"}));
        compare(&there, &same).unwrap();
        let memory = set(json!({"memory": true}));
        compare(&memory, &memory).unwrap();
        for (storage, words) in [
            (
                json!({"size": "5Gi", "class": "fast"}),
                "2Gi of class `fast`, but the new values specify 5Gi of class `fast`",
            ),
            (json!({}), "the new values specify 2Gi\n"),
            (json!({"memory": true}), "specify no volume claim template"),
        ] {
            let refused = compare(&there, &set(storage)).unwrap_err().to_string();
            assert!(refused.contains(words), "{refused}");
        }
    }
}
