//! Guards against changes to the controllers' volumes. Kubernetes rejects a change to a
//! StatefulSet's claim templates, but only after it has stored the new values.

use cli_charts::Manifest;
use cli_core::failure::{Exit, Failure, Outcome};
use serde_json::Value;

use crate::claims::ControllerClaims;

/// Fails if the upgrade specifies other volumes than the deployed StatefulSet.
pub(super) fn check(
    deployed: &Value,
    claims: &ControllerClaims,
    manifests: &[Manifest],
) -> Outcome {
    let desired = manifests.iter().find(|one| one.kind() == "StatefulSet");
    desired.map_or(Ok(()), |desired| compare(deployed, claims, &desired.object))
}

fn compare(deployed: &Value, claims: &ControllerClaims, desired: &Value) -> Outcome {
    let (deployed, desired) = (
        VolumeClaim::from_stateful_set(deployed),
        VolumeClaim::from_stateful_set(desired),
    );
    let key = |volume: &Option<VolumeClaim<'_>>| {
        let volume = volume.as_ref()?;
        Some((volume.class.map(str::to_owned), volume.bytes()))
    };
    if key(&deployed) == key(&desired) {
        return Ok(());
    }
    // Claims of an earlier installation say nothing about controllers with other storage.
    let reset = deployed.as_ref().and_then(|_| claims.reset_commands());
    let describe = |volume: Option<VolumeClaim<'_>>| match volume {
        None => "no volume claim template".to_owned(),
        Some(VolumeClaim { size, class: None }) => size.to_owned(),
        Some(VolumeClaim {
            size,
            class: Some(class),
        }) => format!("{size} of class `{class}`"),
    };
    let message = format!(
        "Kubernetes cannot change the controllers' volumes: the StatefulSet has {}, but the new values specify {}",
        describe(deployed),
        describe(desired)
    );
    let hint = match reset {
        Some(reset) => format!("no claim has a volume yet, so run {reset}, and then this command again"),
        None => "use --set to restore the previous `storage` values; to expand the volumes, see docs/reference/kubernetes-installation.md".to_owned(),
    };
    Err(Failure::new(Exit::Refused, message).hint(hint))
}

/// The volume of each controller.
struct VolumeClaim<'a> {
    size: &'a str,
    class: Option<&'a str>,
}

impl VolumeClaim<'_> {
    /// Reads the claim template. Returns `None` if the controllers use other storage.
    fn from_stateful_set(set: &Value) -> Option<VolumeClaim<'_>> {
        let claim = &set["spec"]["volumeClaimTemplates"][0]["spec"];
        Some(VolumeClaim {
            size: claim["resources"]["requests"]["storage"].as_str()?,
            class: claim["storageClassName"].as_str(),
        })
    }

    /// Returns the size in bytes, because Kubernetes may normalize it: `2048Mi` becomes `2Gi`.
    fn bytes(&self) -> Option<u64> {
        xds_api::quantity::parse(self.size).map(|bytes| bytes.round() as u64)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cli_charts::Chart;
    use serde_json::json;

    use super::*;

    #[test]
    fn volume_changes_are_rejected() {
        let set = |storage: Value| {
            let all = Chart::control_plane().render(&json!({"storage": storage}), "x");
            let mut all = all.unwrap().into_iter().map(|one| one.object);
            all.find(|one| one["kind"] == "StatefulSet").unwrap()
        };
        let compare = |deployed: &Value, desired: &Value| {
            compare(deployed, &ControllerClaims::default(), desired)
        };
        let deployed = set(json!({"size": "2Gi", "class": "fast"}));
        let same = set(json!({"size": "2048Mi", "class": "fast"}));
        compare(&deployed, &same).unwrap();
        let largest = set(json!({"size": "1024Ti"}));
        let mut normalized = largest.clone();
        let claim = &mut normalized["spec"]["volumeClaimTemplates"][0]["spec"];
        claim["resources"]["requests"]["storage"] = json!("1Pi");
        compare(&normalized, &largest).unwrap();
        let memory = set(json!({"memory": true}));
        compare(&memory, &memory).unwrap();
        for (storage, fragment) in [
            (
                json!({"size": "5Gi", "class": "fast"}),
                "2Gi of class `fast`, but the new values specify 5Gi of class `fast`",
            ),
            (json!({}), "the new values specify 2Gi\n"),
            (json!({"memory": true}), "specify no volume claim template"),
        ] {
            let error = compare(&deployed, &set(storage)).unwrap_err().to_string();
            assert!(error.contains(fragment), "{error}");
        }
    }
}
