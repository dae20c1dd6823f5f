//! API version selection for Gateway API kinds: the newest supported version that the cluster
//! serves. Pure.
//!
//! The fields that the mesh reads have the same names in all versions. Before v1, a `TLSRoute` may
//! have no hostnames, and L4 routes may have several rules. `manifest` rejects whatever v1 would
//! reject, and the route's status reports why.

use std::collections::{BTreeMap, BTreeSet};

use super::watch::WatchedKind;
use crate::translate::reference_grant::GATEWAY_API;
use controller_model::Kind;

/// Consecutive polls without a kind after which it counts as removed. An API server omits a kind
/// briefly while it starts or updates the CRD.
const REMOVED_AFTER_POLLS: u32 = 10;
/// Newest first. Must match the versions of the chart's webhook.
const SUPPORTED: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];

/// The Gateway API versions that a cluster serves, each with the plural names of its kinds.
pub(crate) type ServedVersions = BTreeMap<String, BTreeSet<String>>;

/// The selected API version of each kind.
#[derive(Debug, Default)]
pub(crate) struct ApiVersions {
    /// The version in which each kind is watched. Kinds without an entry are not watched yet.
    chosen: BTreeMap<WatchedKind, &'static str>,
    /// Number of consecutive polls in which no version had the kind.
    missing: BTreeMap<Kind, u32>,
}

impl ApiVersions {
    /// Selects versions from those served. Returns the kinds whose version changed.
    pub(crate) fn choose(&mut self, served: &ServedVersions) -> Vec<WatchedKind> {
        let routes = Kind::ALL.into_iter().filter(|kind| kind.is_route());
        let kinds = routes
            .map(WatchedKind::Objects)
            .chain([WatchedKind::Grants]);
        let changed = kinds.filter(|kind| {
            let plural = kind.name();
            let has = |version: &str| {
                served
                    .get(version)
                    .is_some_and(|kinds| kinds.contains(plural))
            };
            let newest = SUPPORTED.into_iter().find(|version| has(version));
            // A kind that is not served keeps its previous version.
            let previous = self.chosen.get(kind).copied();
            let version = newest.or(previous).unwrap_or(SUPPORTED[0]);
            self.chosen.insert(*kind, version) != Some(version)
        });
        changed.collect()
    }

    /// Counts a poll and returns the route kinds that were removed. Deleting a CRD deletes all its
    /// objects, which only a running watch reports.
    pub(crate) fn removed_kinds(&mut self, served: &ServedVersions) -> Vec<Kind> {
        let routes = Kind::ALL.into_iter().filter(|kind| kind.is_route());
        let removed = routes.filter(|kind| {
            let is_served = served.values().any(|kinds| kinds.contains(kind.plural()));
            let polls = self.missing.entry(*kind).or_default();
            *polls = if is_served { 0 } else { *polls + 1 };
            *polls >= REMOVED_AFTER_POLLS
        });
        removed.collect()
    }

    /// Returns the `apiVersion` in which to request a kind.
    pub(crate) fn api_version(&self, kind: WatchedKind) -> String {
        if kind == WatchedKind::Objects(Kind::ReferenceGrant) {
            return self.api_version(WatchedKind::Grants);
        }
        match (self.chosen.get(&kind), kind) {
            (None, WatchedKind::Objects(kind)) => kind.api_version().to_owned(),
            (version, _) => format!("{GATEWAY_API}/{}", version.unwrap_or(&SUPPORTED[0])),
        }
    }
}

/// Whether this `apiVersion` of the kind is supported.
pub(crate) fn is_supported(kind: Kind, api_version: &str) -> bool {
    match api_version.split_once('/') {
        Some((GATEWAY_API, version)) => kind.is_route() && SUPPORTED.contains(&version),
        _ => api_version == kind.api_version(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const TCP: WatchedKind = WatchedKind::Objects(Kind::TcpRoute);
    const HTTP: WatchedKind = WatchedKind::Objects(Kind::HttpRoute);

    fn serving(entries: &[(&str, &[&str])]) -> ServedVersions {
        let entries = entries.iter();
        entries
            .map(|(version, kinds)| {
                let kinds = kinds.iter().map(|kind| (*kind).to_owned());
                ((*version).to_owned(), kinds.collect())
            })
            .collect()
    }

    #[test]
    fn newest_supported_version_is_selected_and_follows_upgrades() {
        let mut versions = ApiVersions::default();
        let old = serving(&[
            ("v1", &["httproutes", "grpcroutes"]),
            ("v1beta1", &["httproutes", "referencegrants"]),
            ("v1alpha2", &["tcproutes", "tlsroutes", "grpcroutes"]),
            ("v1alpha3", &["tlsroutes"]),
        ]);
        assert_eq!(versions.choose(&old).len(), 5, "all kinds are new");
        let check = |versions: &ApiVersions, kind: WatchedKind, expected: &str| {
            assert_eq!(
                versions.api_version(kind),
                format!("{GATEWAY_API}/{expected}")
            );
        };
        check(&versions, HTTP, "v1");
        check(&versions, WatchedKind::Objects(Kind::TlsRoute), "v1alpha3");
        check(&versions, TCP, "v1alpha2");
        check(&versions, WatchedKind::Grants, "v1beta1");
        assert_eq!(versions.choose(&old), []);

        let mut new = old;
        let later = serving(&[
            ("v1", &["httproutes", "grpcroutes", "tcproutes"]),
            ("v2", &["httproutes"]),
        ]);
        new.extend(later);
        assert_eq!(versions.choose(&new), [TCP]);
        check(&versions, TCP, "v1");
        check(&versions, HTTP, "v1");
    }

    #[test]
    fn missing_kind_keeps_its_previous_version() {
        let mut versions = ApiVersions::default();
        let old = serving(&[("v1alpha2", &["tcproutes"])]);
        assert_eq!(versions.choose(&old).len(), 5);
        assert_eq!(versions.choose(&ServedVersions::new()), []);
        assert_eq!(versions.api_version(TCP), format!("{GATEWAY_API}/v1alpha2"));
        assert_eq!(versions.api_version(HTTP), format!("{GATEWAY_API}/v1"));
        let workload = WatchedKind::Objects(Kind::Workload);
        assert_eq!(versions.api_version(workload), Kind::Workload.api_version());
    }

    #[test]
    fn kind_is_removed_after_many_consecutive_polls_without_it() {
        let mut versions = ApiVersions::default();
        let later = serving(&[(
            "v2",
            &["httproutes", "grpcroutes", "tlsroutes", "tcproutes"],
        )]);
        let few = REMOVED_AFTER_POLLS - 1;
        for served in [&ServedVersions::new(), &later, &ServedVersions::new()] {
            for _ in 0..few {
                assert_eq!(versions.removed_kinds(served), []);
            }
        }
        assert_eq!(versions.removed_kinds(&ServedVersions::new()).len(), 4);
    }

    #[test]
    fn webhook_covers_every_supported_version() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        let chart = folder.join("../../charts/maille/templates/webhooks.yaml");
        let chart = std::fs::read_to_string(chart).unwrap();
        let expected = format!("apiVersions: [{}]", SUPPORTED.join(", "));
        assert!(chart.contains(&expected), "{expected} is not in the chart");
    }
}
