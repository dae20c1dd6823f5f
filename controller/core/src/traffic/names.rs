//! A Bloom filter of the names in a workload's flows. A query for one resource uses it to skip the
//! other workloads without decoding their series. An exact index would need memory for each flow.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use xds_api::maille::v1::{Flow, Party, TrafficRequest, TrafficSelector};

use super::inventory::selected_workloads;
use super::view::{ADDRESS, SERVICE, SERVICE_ACCOUNT};
use controller_model::Mesh;

/// With the 25 names of ten peers, these 512 bits give one false positive in a hundred.
const WORDS: usize = 8;
/// With more alternatives, a condition would accept most summaries.
const MAX_ALTERNATIVES: usize = 64;

/// A set of names of namespaces, workloads, owners and Services, with false positives.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NameSummary([u64; WORDS]);

impl NameSummary {
    fn of(name: &str) -> Self {
        let mut summary = Self::default();
        summary.insert(name);
        summary
    }

    /// Adds every name that a selector is compared with.
    pub(super) fn insert_flow(&mut self, flow: &Flow) {
        for peer in flow.client.iter().chain(&flow.server) {
            self.insert_party(peer);
        }
        for label in [&flow.service, &flow.backend] {
            if let Some((service, _port)) = label.rsplit_once(':')
                && let Some((namespace, name)) = service.split_once('/')
            {
                self.insert(namespace);
                self.insert(name);
            }
        }
    }

    pub(super) fn insert_party(&mut self, party: &Party) {
        for name in [&party.namespace, &party.name, &party.owner_name] {
            self.insert(name);
        }
    }

    fn insert(&mut self, name: &str) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
        for half in [hash as u32, (hash >> 32) as u32] {
            self.0[half as usize / 64 % WORDS] |= 1 << (half % 64);
        }
    }

    fn includes(&self, other: &Self) -> bool {
        let mut words = self.0.iter().zip(&other.0);
        words.all(|(own, other)| other & !own == 0)
    }
}

/// The names that a flow must have to match the selectors of a request.
#[derive(Debug)]
pub(super) struct RequiredNames {
    /// A flow needs one alternative of each condition.
    conditions: Vec<Vec<NameSummary>>,
}

impl RequiredNames {
    pub(super) fn new(mesh: &Mesh, request: &TrafficRequest) -> Self {
        let mut conditions = Vec::new();
        for selector in request
            .from
            .iter()
            .chain(&request.to)
            .chain(&request.either)
        {
            if !selector.namespace.is_empty() {
                conditions.push(vec![NameSummary::of(&selector.namespace)]);
            }
            conditions.push(alternatives(mesh, selector));
        }
        if !request.any_of.is_empty() {
            let selectors = request.any_of.iter();
            conditions.push(selectors.flat_map(|it| alternatives(mesh, it)).collect());
        }
        conditions.retain(|alternatives| alternatives.len() <= MAX_ALTERNATIVES);
        Self { conditions }
    }

    /// Returns `false` only if none of the summarized flows matches.
    pub(super) fn may_be_in(&self, summary: &NameSummary) -> bool {
        let mut conditions = self.conditions.iter();
        conditions.all(|alternatives| alternatives.iter().any(|it| summary.includes(it)))
    }
}

/// Returns names of which each flow that a selector matches has one.
fn alternatives(mesh: &Mesh, selector: &TrafficSelector) -> Vec<NameSummary> {
    // A summary has neither addresses nor identities.
    let name = match selector.kind.as_str() {
        ADDRESS | SERVICE_ACCOUNT => "",
        _ => &selector.name,
    };
    match (selector.namespace.as_str(), name) {
        ("", "") => vec![NameSummary::default()],
        (namespace, "") => vec![NameSummary::of(namespace)],
        (_, name) => {
            let mut names = vec![NameSummary::of(name)];
            // A Service also matches the flows that name only one of its workloads.
            if selector.kind == SERVICE {
                let workloads = selected_workloads(mesh, selector);
                names.extend(workloads.iter().map(|it| NameSummary::of(&it.name)));
            }
            names
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::Command;
    use controller_model::testing::{TestLog, instance, service};

    #[test]
    fn a_selector_needs_its_namespace_and_its_name() {
        let mut log = TestLog::new();
        log.put(&service("web")).into_result().unwrap();
        let sidecar = Command::Register(instance("web-1", 1));
        log.run(sidecar).into_result().unwrap();
        let mut summary = NameSummary::default();
        summary.insert_flow(&Flow {
            client: Some(Party {
                namespace: "default".to_owned(),
                name: "web-1".to_owned(),
                owner_name: "frontend".to_owned(),
                ..Party::default()
            }),
            backend: "shop/api:80".to_owned(),
            ..Flow::default()
        });
        for (namespace, kind, name, expected) in [
            ("", "", "", true),
            ("shop", "Service", "api", true),
            ("", "Deployment", "frontend", true),
            ("default", "Service", "web", true),
            ("default", "Deployment", "web", false),
            ("shop", "Service", "cart", false),
            ("billing", "", "", false),
        ] {
            let selector = TrafficSelector {
                namespace: namespace.to_owned(),
                kind: kind.to_owned(),
                name: name.to_owned(),
            };
            let request = TrafficRequest {
                either: Some(selector.clone()),
                ..TrafficRequest::default()
            };
            let other = TrafficSelector {
                name: "other".to_owned(),
                ..TrafficSelector::default()
            };
            let with_other = TrafficRequest {
                any_of: vec![other, selector],
                ..TrafficRequest::default()
            };
            for request in [request, with_other] {
                let required = RequiredNames::new(log.state.mesh(), &request);
                assert_eq!(required.may_be_in(&summary), expected, "{request:?}");
            }
        }
    }
}
