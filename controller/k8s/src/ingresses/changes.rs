//! The difference between the planned objects and the committed ones. Pure.

use std::collections::BTreeSet;

use super::plan::Plan;
use controller_model::{K8sSource, ObjectKey, Observe, ObservedObject, State};

/// The UID of all generated objects, which no Kubernetes object can have.
const GENERATED_UID: &str = "generated-from-ingress";
/// A batch ends with the first Ingress that exceeds this. Far below the maximum write size.
const MAX_BATCH_BYTES: usize = 2 << 20;

/// Whether a committed object was generated from an Ingress.
pub(crate) fn is_generated(source: &K8sSource) -> bool {
    source.uid == GENERATED_UID
}

/// Returns the batches that make the state equal to the plan, without their term.
///
/// The objects of one Ingress share a batch, so that no route is in effect without its policies.
/// The last batch has all deletions.
pub(super) fn batches(plan: &Plan, state: &State) -> Vec<Observe> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Observe::default(), 0);
    for ingress in &plan.ingresses {
        if bytes > MAX_BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        for (key, json) in &ingress.objects {
            let stored = state.mesh().stored(key);
            if stored.is_none_or(|stored| **stored.json != **json) {
                bytes += json.len();
                batch.objects.push(ObservedObject {
                    key: key.clone(),
                    json: json.clone(),
                    source: K8sSource {
                        uid: GENERATED_UID.to_owned(),
                        version: 0,
                    },
                    manager: String::new(),
                });
            }
        }
    }
    let planned = plan.ingresses.iter().flat_map(|ingress| &ingress.objects);
    let planned: BTreeSet<&ObjectKey> = planned.map(|(key, _)| key).collect();
    let committed = state.observed().iter();
    let stale = committed.filter(|(key, source)| is_generated(source) && !planned.contains(key));
    batch.deleted_objects = stale.map(|(key, _)| key.clone()).collect();
    batches.extend((!batch.is_empty()).then_some(batch));
    batches
}
