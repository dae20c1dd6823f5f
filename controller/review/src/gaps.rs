//! The part of a review that depends on the connected proxies.

use std::collections::BTreeSet;

use xds_api::maille::v1::Proxy;

use crate::change::Change;
use crate::finding::{Code, Finding};
use controller_capabilities::{LimitedProxies, can_have_gaps, possible_servers};
use controller_model::{AnyObject, Mesh, Name};

/// With more workloads, listing all limited proxies is cheaper than sending their names.
const MAX_WORKLOADS: usize = 1_000;

/// The objects of a change that some kinds of proxy cannot enforce.
#[derive(Debug)]
pub struct GapReview {
    before: Mesh,
    after: Mesh,
    written: Vec<AnyObject>,
    /// The stored objects that the change may extend to more proxies, as by a Service's selector.
    neighbours: Vec<AnyObject>,
    workloads: Option<BTreeSet<Name>>,
}

impl GapReview {
    pub(crate) fn new(change: &Change<'_>) -> Option<Self> {
        let mut keys = BTreeSet::new();
        if change
            .affected
            .objects
            .iter()
            .any(|key| key.kind().directs_traffic())
            || !change.affected.workloads.is_empty()
        {
            keys.clone_from(&change.dependents.objects);
            let mut namespaces = BTreeSet::new();
            for workload in &change.affected.servers {
                let mut policies = change.after.specific_policies_of(workload).candidates;
                if namespaces.insert(&workload.namespace) {
                    policies.extend(change.after.blanket_policies(&workload.namespace));
                }
                keys.extend(policies.iter().map(|policy| policy.key()));
            }
        }
        keys.retain(|key| {
            change.edits_namespace(&key.name.namespace) && !change.written_keys.contains(key)
        });
        let neighbours = Vec::from_iter(
            keys.iter()
                .filter_map(|key| change.after.parsed(key))
                .filter(can_have_gaps),
        );
        let written = Vec::from_iter(
            change
                .written
                .iter()
                .filter(|object| can_have_gaps(object))
                .cloned(),
        );
        (!written.is_empty() || !neighbours.is_empty()).then(|| Self {
            before: change.before.clone(),
            after: change.after.clone(),
            workloads: servers_of(change.after, written.iter().chain(&neighbours)),
            written,
            neighbours,
        })
    }

    /// Returns the workloads whose proxies [`Self::finish`] needs, or `None` if it needs all.
    pub fn workloads(&self) -> Option<BTreeSet<Name>> {
        self.workloads.clone()
    }

    /// Finds each gap of the written objects, and each gap of another that gains proxies.
    pub fn finish(&self, streams: &[Proxy]) -> Vec<Finding> {
        let proxies = LimitedProxies::new(streams);
        let mut findings = Vec::new();
        for object in &self.written {
            for problem in proxies.warnings(&self.after, object) {
                findings.push(Finding::at_field(Code::Unsupported, &object.key(), problem));
            }
        }
        for object in &self.neighbours {
            let known = proxies.gaps(&self.before, object);
            let known = BTreeSet::from_iter(known.iter().flat_map(|gap| gap.consequences()));
            for gap in proxies.gaps(&self.after, object) {
                if gap.consequences().any(|effect| !known.contains(&effect)) {
                    let key = object.key();
                    let text = format!(
                        "more proxies cannot enforce {key} after the change: {}",
                        gap.message_for(object)
                    );
                    findings.push(Finding::new(Code::Unsupported, &key, text));
                }
            }
        }
        findings
    }
}

/// Returns the workloads that some objects can affect, if they are known and few.
fn servers_of<'a>(
    mesh: &Mesh,
    objects: impl Iterator<Item = &'a AnyObject>,
) -> Option<BTreeSet<Name>> {
    let mut servers = BTreeSet::new();
    for object in objects {
        servers.extend(possible_servers(mesh, object)?);
        if servers.len() > MAX_WORKLOADS {
            return None;
        }
    }
    Some(servers)
}
