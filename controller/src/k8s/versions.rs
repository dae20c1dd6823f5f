//! As which version Gateway API's kinds are watched: the newest that the cluster serves, of those that the mesh reads. Pure.
//!
//! What the mesh reads of a kind has the same names in all of them. Before v1 a `TLSRoute` may name no host, and routes of connections may have several
//! rules: what v1 would not take of that, `language` refuses, and the route's status says why.

use std::collections::{BTreeMap, BTreeSet};

use super::pending::WatchedKind;
use super::reference_grant::GATEWAY_API;
use crate::model::Kind;

/// A kind that no version has had at so many looks in a row is gone. An API server that starts, or that is taking another definition, lacks it for a moment.
const REMOVED_AFTER_POLLS: u32 = 10;
/// Newest first. The chart's webhook asks about the same.
const SUPPORTED: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];

/// What a cluster has of Gateway API: each version, with its kinds by their plural names.
pub(super) type ServedVersions = BTreeMap<String, BTreeSet<String>>;

/// What is known of the kinds' versions.
#[derive(Debug, Default)]
pub(super) struct ApiVersions {
    /// The one that each kind is watched as. A kind that is not here is not watched yet.
    chosen: BTreeMap<WatchedKind, &'static str>,
    /// How many looks in a row have found a kind in no version.
    missing: BTreeMap<Kind, u32>,
}

impl ApiVersions {
    /// Chooses by what the cluster serves now; answers the kinds whose version is another than before.
    pub(super) fn choose(&mut self, served: &ServedVersions) -> Vec<WatchedKind> {
        let routes = Kind::ALL.into_iter().filter(|kind| kind.is_route());
        let kinds = routes
            .map(WatchedKind::Objects)
            .chain([WatchedKind::Grants]);
        let changed = kinds.filter(|kind| {
            let (_, plural) = kind_and_plural(*kind);
            let has = |version: &str| {
                served
                    .get(version)
                    .is_some_and(|kinds| kinds.contains(plural))
            };
            let newest = SUPPORTED.into_iter().find(|version| has(version));
            // A kind that is not there, or not any more, is looked for as before.
            let previous = self.chosen.get(kind).copied();
            let version = newest.or(previous).unwrap_or(SUPPORTED[0]);
            self.chosen.insert(*kind, version) != Some(version)
        });
        changed.collect()
    }

    /// Counts a look; answers the kinds of routes that are gone. With a definition Kubernetes deletes all of its objects, and tells only those who watch.
    pub(super) fn removed_kinds(&mut self, served: &ServedVersions) -> Vec<Kind> {
        let routes = Kind::ALL.into_iter().filter(|kind| kind.is_route());
        let removed = routes.filter(|kind| {
            let is_served = served.values().any(|kinds| kinds.contains(kind.plural()));
            let polls = self.missing.entry(*kind).or_default();
            *polls = if is_served { 0 } else { *polls + 1 };
            *polls >= REMOVED_AFTER_POLLS
        });
        removed.collect()
    }

    /// The `apiVersion` by which the API server is asked for a kind.
    pub(super) fn api_version(&self, kind: WatchedKind) -> String {
        match (self.chosen.get(&kind), kind) {
            (None, WatchedKind::Objects(kind)) => kind.api_version().to_owned(),
            (version, _) => format!("{GATEWAY_API}/{}", version.unwrap_or(&SUPPORTED[0])),
        }
    }
}

/// The `kind` and the plural name of what the mesh's own language describes, or of what stands beside it.
pub(super) const fn kind_and_plural(watched: WatchedKind) -> (&'static str, &'static str) {
    let kind = match watched {
        WatchedKind::Objects(kind) => kind.name(),
        _ => "ReferenceGrant",
    };
    (kind, watched.name())
}

/// Whether an object with this `apiVersion` can be read as one of the kind.
pub(super) fn is_supported(kind: Kind, api_version: &str) -> bool {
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
        assert_eq!(versions.choose(&old).len(), 5, "all of them are new");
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
        let chart = folder.join("../charts/maille/templates/webhooks.yaml");
        let chart = std::fs::read_to_string(chart).unwrap();
        let expected = format!("apiVersions: [{}]", SUPPORTED.join(", "));
        assert!(chart.contains(&expected), "{expected} is not in the chart");
    }
}
