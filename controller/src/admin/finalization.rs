//! Lists the objects whose traffic changes when the upgrade is finalized, for the check
//! `finalization` and for `maille upgrade finalize`. Pure.

use xds_api::maille::v1 as api;

use controller_model::Mesh;
use controller_model::upgrade::BALANCING_LEVEL;
use controller_xds::{balancer_changes, locality_changes};

/// The limit on the objects of each change. A response lists at most 500.
const MAX_OBJECTS: usize = 250;

const BALANCER: &str = "the default balancer becomes roundRobin; to keep peakEwma, name it as the \
    balancer's `type`";
const LOCALITY: &str = "Envoy and proxyless gRPC stop preferring their zone, like upgraded \
    sidecars on hosts; to keep that preference, set `trafficDistribution: PreferSameZone`";

/// Lists the changes to the traffic of the visible namespaces.
pub(super) fn list(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> api::FinalizationChanges {
    let mut found = api::FinalizationChanges::default();
    if mesh.level() >= BALANCING_LEVEL {
        return found;
    }
    for (message, objects) in [
        (BALANCER, balancer_changes(mesh, is_visible)),
        (LOCALITY, locality_changes(mesh, is_visible)),
    ] {
        for object in objects.iter().take(MAX_OBJECTS) {
            found.changes.push(api::FinalizationChange {
                object: object.to_string(),
                message: message.to_owned(),
            });
        }
        let omitted = objects.len().saturating_sub(MAX_OBJECTS);
        found.omitted += u32::try_from(omitted).unwrap_or_default();
    }
    found
}
