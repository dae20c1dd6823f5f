//! As which version Gateway API's kinds are watched: the newest that the cluster serves, of those that the mesh reads. Pure.
//!
//! What the mesh reads of a kind has the same names in all of them. Before v1 a `TLSRoute` may name no host, and routes of connections may have several
//! rules: what v1 would not take of that, `language` refuses, and the route's status says why.

use std::collections::{BTreeMap, BTreeSet};

use super::pending::Watched;
use super::reference_grant::GATEWAY_API;
use crate::model::Kind;

/// A kind that no version has had at so many looks in a row is gone. An API server that starts, or that is taking another definition, lacks it for a moment.
const GONE_AFTER: u32 = 10;
/// Newest first. The chart's webhook asks about the same.
const READ: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];

/// What a cluster has of Gateway API: each version, with its kinds by their plural names.
pub(super) type Served = BTreeMap<String, BTreeSet<String>>;

/// What is known of the kinds' versions.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The one that each kind is watched as. A kind that is not here is not watched yet.
    chosen: BTreeMap<Watched, &'static str>,
    /// How many looks in a row have found a kind in no version.
    missing: BTreeMap<Kind, u32>,
}

impl Versions {
    /// Chooses by what the cluster serves now; answers the kinds whose version is another than before.
    pub(super) fn choose(&mut self, served: &Served) -> Vec<Watched> {
        let routes = Kind::ALL.into_iter().filter(|kind| kind.is_route());
        let all = routes.map(Watched::Objects).chain([Watched::Grants]);
        let changed = all.filter(|kind| {
            let (_, plural) = names(*kind);
            let has = |version: &str| served.get(version).is_some_and(|all| all.contains(plural));
            let newest = READ.into_iter().find(|version| has(version));
            // A kind that is not there, or not any more, is looked for as before.
            let before = self.chosen.get(kind).copied();
            let version = newest.or(before).unwrap_or(READ[0]);
            self.chosen.insert(*kind, version) != Some(version)
        });
        changed.collect()
    }

    /// Counts a look; answers the kinds of routes that are gone. With a definition Kubernetes deletes all of its objects, and tells only those who watch.
    pub(super) fn gone(&mut self, served: &Served) -> Vec<Kind> {
        let routes = Kind::ALL.into_iter().filter(|kind| kind.is_route());
        let gone = routes.filter(|kind| {
            let is_there = served.values().any(|all| all.contains(kind.plural()));
            let looks = self.missing.entry(*kind).or_default();
            *looks = if is_there { 0 } else { *looks + 1 };
            *looks >= GONE_AFTER
        });
        gone.collect()
    }

    /// The `apiVersion` by which the API server is asked for a kind.
    pub(super) fn of(&self, kind: Watched) -> String {
        match (self.chosen.get(&kind), kind) {
            (None, Watched::Objects(kind)) => kind.api_version().to_owned(),
            (version, _) => format!("{GATEWAY_API}/{}", version.unwrap_or(&READ[0])),
        }
    }
}

/// The `kind` and the plural name of what the mesh's own language describes, or of what stands beside it.
pub(super) const fn names(watched: Watched) -> (&'static str, &'static str) {
    let kind = match watched {
        Watched::Objects(kind) => kind.name(),
        _ => "ReferenceGrant",
    };
    (kind, watched.name())
}

/// Whether an object with this `apiVersion` can be read as one of the kind.
pub(super) fn reads(kind: Kind, api_version: &str) -> bool {
    match api_version.split_once('/') {
        Some((GATEWAY_API, version)) => kind.is_route() && READ.contains(&version),
        _ => api_version == kind.api_version(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const TCP: Watched = Watched::Objects(Kind::TcpRoute);
    const HTTP: Watched = Watched::Objects(Kind::HttpRoute);

    fn serving(all: &[(&str, &[&str])]) -> Served {
        let all = all.iter();
        all.map(|(version, kinds)| {
            let kinds = kinds.iter().map(|kind| (*kind).to_owned());
            ((*version).to_owned(), kinds.collect())
        })
        .collect()
    }

    #[test]
    fn the_newest_version_that_is_read_is_watched_and_an_upgrade_is_followed() {
        let mut versions = Versions::default();
        let old = serving(&[
            ("v1", &["httproutes", "grpcroutes"]),
            ("v1beta1", &["httproutes", "referencegrants"]),
            ("v1alpha2", &["tcproutes", "tlsroutes", "grpcroutes"]),
            ("v1alpha3", &["tlsroutes"]),
        ]);
        assert_eq!(versions.choose(&old).len(), 5, "all of them are new");
        let check = |versions: &Versions, kind: Watched, expected: &str| {
            assert_eq!(versions.of(kind), format!("{GATEWAY_API}/{expected}"));
        };
        check(&versions, HTTP, "v1");
        check(&versions, Watched::Objects(Kind::TlsRoute), "v1alpha3");
        check(&versions, TCP, "v1alpha2");
        check(&versions, Watched::Grants, "v1beta1");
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
    fn a_kind_that_is_not_there_is_looked_for_as_before() {
        let mut versions = Versions::default();
        let old = serving(&[("v1alpha2", &["tcproutes"])]);
        assert_eq!(versions.choose(&old).len(), 5);
        assert_eq!(versions.choose(&Served::new()), []);
        assert_eq!(versions.of(TCP), format!("{GATEWAY_API}/v1alpha2"));
        assert_eq!(versions.of(HTTP), format!("{GATEWAY_API}/v1"));
        let own = Watched::Objects(Kind::Workload);
        assert_eq!(versions.of(own), Kind::Workload.api_version());
    }

    #[test]
    fn a_kind_is_gone_once_many_looks_in_a_row_have_found_it_in_no_version() {
        let mut versions = Versions::default();
        let later = serving(&[(
            "v2",
            &["httproutes", "grpcroutes", "tlsroutes", "tcproutes"],
        )]);
        let few = GONE_AFTER - 1;
        for served in [&Served::new(), &later, &Served::new()] {
            for _ in 0..few {
                assert_eq!(versions.gone(served), []);
            }
        }
        assert_eq!(versions.gone(&Served::new()).len(), 4);
    }

    #[test]
    fn the_webhook_asks_about_every_version_that_is_read() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        let chart = folder.join("../charts/maille/templates/webhooks.yaml");
        let chart = std::fs::read_to_string(chart).unwrap();
        let asked = format!("apiVersions: [{}]", READ.join(", "));
        assert!(chart.contains(&asked), "{asked} is not in the chart");
    }
}
