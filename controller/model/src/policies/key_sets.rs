//! The keys that the leader has fetched for JWT policies.
//!
//! The keys are replicated, so all proxies get the same ones, and they outlive an issuer's outage.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use imbl::OrdMap;
use xds_api::jwt::JwkSet;

use crate::apply::replay::OldRule;
use crate::{
    Kind, Mesh, Name, ObjectKey, Rollout, in_namespace,
    kinds::jwt_policy::{DEFAULT_REFRESH_INTERVAL, JwtIssuer, JwtPolicySpec},
    references::conditions::Condition,
};

/// The condition that says whether every issuer of a policy has current keys.
const KEYS_READY: &str = "KeysReady";
/// The stored set of an issuer that has withdrawn all its keys.
pub const WITHDRAWN_KEYS: &str = r#"{"keys":[]}"#;

/// The location of an issuer's keys. Policies with the same source share its keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct KeySource {
    /// The URL of a JWK Set or of a discovery document.
    #[prost(string, tag = "1")]
    pub url: String,
    /// The issuer that the discovery document must name. Empty if `url` is that of a JWK Set.
    #[prost(string, tag = "2")]
    pub discovered_issuer: String,
    /// Set, instead of `url`, for the keys that a policy had for `discovered_issuer` before its
    /// source changed. They belong to that policy alone, so that no user can choose the keys of
    /// another's source.
    #[prost(string, tag = "3")]
    pub carried_by: String,
}

impl KeySource {
    fn carried(policy: &Name, issuer: &JwtIssuer) -> Self {
        Self {
            url: String::new(),
            discovered_issuer: issuer.issuer.clone(),
            carried_by: policy.to_string(),
        }
    }
}

/// The result of fetching a source.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeySet {
    #[prost(message, required, tag = "1")]
    pub source: KeySource,
    /// The canonical JWK Set of the last successful fetch. Empty if there was none.
    #[prost(string, tag = "2")]
    pub jwks: String,
    /// When `jwks` last changed, in Unix seconds.
    #[prost(int64, tag = "3")]
    pub changed_at: i64,
    /// Why the last fetch failed. Empty if it succeeded.
    #[prost(string, tag = "4")]
    pub error: String,
    /// When the fetches started to fail, in Unix seconds. 0 if `error` is empty.
    #[prost(int64, tag = "5")]
    pub failing_since: i64,
}

/// Records a fetch. With neither keys nor an error, removes a source that no policy uses.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UpdateKeySet {
    #[prost(message, required, tag = "1")]
    pub source: KeySource,
    /// The canonical JWK Set, if the fetch succeeded.
    #[prost(string, tag = "2")]
    pub jwks: String,
    /// The reason, if the fetch yielded no keys. Without `jwks`, the previous keys stay in effect.
    #[prost(string, tag = "3")]
    pub error: String,
}

impl KeySource {
    /// Returns the location of an issuer's keys, or `None` if they are inline.
    pub fn of(issuer: &JwtIssuer) -> Option<Self> {
        let (url, discovered_issuer) = match (&issuer.jwks_url, &issuer.discovery_url) {
            (Some(url), _) => (url.clone(), String::new()),
            (None, Some(url)) => (url.clone(), issuer.issuer.clone()),
            (None, None) => return None,
        };
        Some(Self {
            url,
            discovered_issuer,
            carried_by: String::new(),
        })
    }
}

impl Mesh {
    /// Returns the fetched keys.
    pub const fn key_sets(&self) -> &OrdMap<KeySource, Arc<KeySet>> {
        &self.key_sets
    }

    /// Returns the sources of all policies, including staged ones, each with the shortest refresh
    /// interval that a policy sets.
    pub fn key_sources(&self) -> BTreeMap<KeySource, Duration> {
        let mut sources = BTreeMap::<KeySource, Duration>::new();
        let policies = self
            .with_staged()
            .flat_map(|mesh| mesh.jwt_policies().values());
        for issuer in policies.flat_map(|entry| &entry.object.spec.issuers) {
            let Some(source) = KeySource::of(issuer) else {
                continue;
            };
            let interval = issuer.refresh_interval.unwrap_or(DEFAULT_REFRESH_INTERVAL);
            let shortest = sources.entry(source).or_insert(Duration::MAX);
            *shortest = interval.get().min(*shortest);
        }
        sources
    }

    /// Returns the sources that the policies of a namespace have for any of `issuers`.
    pub fn key_sources_of(&self, namespace: &str, issuers: &[String]) -> Vec<KeySource> {
        let mut sources = Vec::new();
        for mesh in self.with_staged() {
            for (_, entry) in in_namespace(mesh.jwt_policies(), namespace) {
                let listed = entry.object.spec.issuers.iter();
                let named = listed.filter(|issuer| issuers.contains(&issuer.issuer));
                sources.extend(named.filter_map(KeySource::of));
            }
        }
        sources.sort();
        sources.dedup();
        sources
    }

    fn with_staged(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.rollout().map(Rollout::mesh))
    }

    /// Returns the canonical JWK Set of a policy's issuer, or `None` if it has no keys.
    pub fn issuer_keys(&self, policy: &Name, issuer: &JwtIssuer) -> Option<String> {
        if let Some(inline) = &issuer.jwks {
            return Some(JwkSet::parse(inline.as_bytes()).ok()?.to_json());
        }
        let carried = || self.key_sets.get(&KeySource::carried(policy, issuer));
        let set = self.fetched_keys(issuer).or_else(carried)?;
        set.has_keys().then(|| set.jwks.clone())
    }

    /// Returns the set of an issuer's source, once a fetch has yielded one.
    fn fetched_keys(&self, issuer: &JwtIssuer) -> Option<&Arc<KeySet>> {
        let set = self.key_sets.get(&KeySource::of(issuer)?);
        set.filter(|set| !set.jwks.is_empty())
    }

    /// Keeps the keys of a stored policy's issuers until their sources in `next` have any. Call it
    /// before the policy is replaced, or with `None` before it is deleted.
    pub(crate) fn carry_keys(&mut self, policy: &Name, next: Option<&JwtPolicySpec>) {
        if self.follows(OldRule::KeysAreNotCarried) {
            return;
        }
        let Some(stored) = self.jwt_policies().get(policy).cloned() else {
            return;
        };
        for issuer in &stored.object.spec.issuers {
            let mut successors = next.into_iter().flat_map(|spec| &spec.issuers);
            let is_waiting = successors.any(|it| {
                it.issuer == issuer.issuer && it.jwks.is_none() && self.fetched_keys(it).is_none()
            });
            let source = KeySource::carried(policy, issuer);
            match self.issuer_keys(policy, issuer).filter(|_| is_waiting) {
                Some(jwks) => {
                    let set = KeySet {
                        source: source.clone(),
                        jwks,
                        ..KeySet::default()
                    };
                    self.key_sets.insert(source, Arc::new(set));
                }
                None => drop(self.key_sets.remove(&source)),
            }
        }
    }

    /// Removes the carried keys of the issuers whose own have arrived.
    pub(crate) fn drop_carried_keys(&mut self) {
        for (policy, entry) in &self.jwt_policies().clone() {
            for issuer in &entry.object.spec.issuers {
                if self.fetched_keys(issuer).is_some() {
                    self.key_sets.remove(&KeySource::carried(policy, issuer));
                }
            }
        }
    }

    /// Returns the unchanged policies whose fetched keys differ in `newer`.
    pub(crate) fn policies_with_changed_keys(&self, newer: &Self) -> Vec<Name> {
        if self.key_sets.diff(&newer.key_sets).next().is_none() {
            return Vec::new();
        }
        let has_changed = |spec: &JwtPolicySpec| {
            let mut sources = spec.issuers.iter().filter_map(KeySource::of);
            sources.any(|source| self.key_sets.get(&source) != newer.key_sets.get(&source))
        };
        let mut names = Vec::new();
        for (name, entry) in newer.jwt_policies() {
            if self.jwt_policies().get(name) == Some(entry) && has_changed(&entry.object.spec) {
                names.push(name.clone());
            }
        }
        names
    }

    /// Returns whether the last fetch of one of a policy's sources has failed.
    pub fn has_key_errors(&self, policy: &ObjectKey) -> bool {
        let entries = self.jwt_policies().get(&policy.name).into_iter();
        let issuers = entries.flat_map(|entry| &entry.object.spec.issuers);
        let mut sets = issuers.filter_map(|issuer| self.key_sets.get(&KeySource::of(issuer)?));
        sets.any(|set| !set.error.is_empty())
    }

    /// Returns the `KeysReady` condition if the object is a JWT policy.
    pub fn keys_condition(&self, key: &ObjectKey) -> Option<Condition> {
        if key.kind() != Kind::JwtPolicy {
            return None;
        }
        let (mut is_missing, mut is_stale, mut texts) = (false, false, Vec::new());
        for issuer in &self.jwt_policies().get(&key.name)?.object.spec.issuers {
            let Some(source) = KeySource::of(issuer) else {
                continue;
            };
            let set = self.key_sets.get(&source);
            let has_keys = self.issuer_keys(&key.name, issuer).is_some();
            let keys = match self.fetched_keys(issuer).filter(|_| has_keys) {
                Some(set) => format!("using the keys of {}", format_time(set.changed_at)),
                None if has_keys => "using the keys of its previous source".to_owned(),
                None => "no keys, so its tokens are rejected".to_owned(),
            };
            let fetches = match set {
                None => ", and the first fetch is in progress".to_owned(),
                Some(set) if set.error.is_empty() => String::new(),
                Some(set) => {
                    let since = format_time(set.failing_since);
                    format!(", and fetches have failed since {since}: {}", set.error)
                }
            };
            is_missing |= !has_keys;
            is_stale |= set.is_some_and(|set| !set.error.is_empty());
            texts.push(format!("{}: {keys}{fetches}", issuer.issuer));
        }
        let message = texts.join("; ");
        Some(if is_missing {
            Condition::failed(KEYS_READY, "NoKeys", message)
        } else if is_stale {
            Condition::failed(KEYS_READY, "RefreshFailed", message)
        } else {
            Condition {
                message,
                ..Condition::ok(KEYS_READY)
            }
        })
    }
}

impl KeySet {
    /// Returns whether the set has a key.
    pub(crate) fn has_keys(&self) -> bool {
        !self.jwks.is_empty() && self.jwks != WITHDRAWN_KEYS
    }
}

fn format_time(seconds: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(seconds).unwrap_or_default()
}
