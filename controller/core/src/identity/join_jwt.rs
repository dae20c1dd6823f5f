//! Verification of the JWT with which a host joins. Each controller fetches the issuer's keys when
//! it needs them, because joins are rare.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proxy_rules::jwt::{TokenError as JwtError, verify_for};
use tokio::sync::Mutex;
use xds_api::jwt::JwkSet;
use xds_api::maille::v1::JoinJwtRule;

use super::now;
use crate::jwks::fetch_keys;
use controller_model::Mesh;
use controller_model::kinds::jwt_policy::{DEFAULT_REFRESH_INTERVAL, JwtSettings};
use controller_model::policies::key_sets::KeySource;

/// The shortest time between two fetches. A host can invent key IDs, and 200 may join at once.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(10);
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// Why a JWT was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinJwtError {
    #[error("the join token requires a JWT; set `joinJwtFile` in proxy.yaml")]
    Missing,
    #[error("the JWT is not accepted: {0}")]
    Invalid(&'static str),
    #[error(
        "the JWT is not accepted: its claim {0:?} does not have the value that the token names"
    )]
    OtherGroup(String),
    /// The host may try again.
    #[error("cannot get the keys of the JWT's issuer: {0}")]
    NoKeys(String),
}

/// The keys of the issuers that hosts have recently joined with.
#[derive(Debug, Default)]
pub(super) struct JoinKeys {
    /// Each source has a lock of its own, so that a slow issuer delays no other.
    sources: parking_lot::Mutex<HashMap<KeySource, Arc<Mutex<Option<Fetch>>>>>,
}

#[derive(Debug)]
struct Fetch {
    at: Instant,
    result: Result<JwkSet, String>,
}

impl JoinKeys {
    /// Verifies a JWT under a rule.
    pub(super) async fn verify(
        &self,
        mesh: &Mesh,
        rule: &JoinJwtRule,
        jwt: &str,
    ) -> Result<(), JoinJwtError> {
        if jwt.is_empty() {
            return Err(JoinJwtError::Missing);
        }
        let verify = |keys| verify_for(jwt, &rule.issuer, &rule.audience, keys, now());
        let mut verified = verify(
            self.keys(mesh, rule, DEFAULT_REFRESH_INTERVAL.get())
                .await?,
        );
        if matches!(verified, Err(JwtError::UnknownKey)) {
            verified = verify(self.keys(mesh, rule, MIN_FETCH_INTERVAL).await?);
        }
        let claims = verified.map_err(|error| JoinJwtError::Invalid(error.message()))?;
        match rule
            .claims
            .iter()
            .find(|(name, value)| !claims.matches(name, value))
        {
            Some((name, _)) => Err(JoinJwtError::OtherGroup(name.clone())),
            None => Ok(()),
        }
    }

    /// Returns the issuer's keys, as fetched at most `max_age` ago.
    async fn keys(
        &self,
        mesh: &Mesh,
        rule: &JoinJwtRule,
        max_age: Duration,
    ) -> Result<JwkSet, JoinJwtError> {
        let slot = self.slot(key_source(rule));
        let mut last = slot.lock().await;
        let is_recent = |fetch: &Fetch| match fetch.result {
            Ok(_) => fetch.at.elapsed() < max_age,
            Err(_) => fetch.at.elapsed() < MIN_FETCH_INTERVAL,
        };
        let fetch = match &mut *last {
            Some(fetch) if is_recent(fetch) => fetch,
            last => last.insert(Fetch {
                result: fetch_issuer_keys(mesh, rule).await,
                at: Instant::now(),
            }),
        };
        fetch.result.clone().map_err(JoinJwtError::NoKeys)
    }

    fn slot(&self, source: KeySource) -> Arc<Mutex<Option<Fetch>>> {
        let is_outdated = |fetch: &Fetch| fetch.at.elapsed() >= DEFAULT_REFRESH_INTERVAL.get();
        let mut sources = self.sources.lock();
        sources.retain(|_, slot| {
            let idle = slot.try_lock();
            !idle.is_ok_and(|last| last.as_ref().is_some_and(is_outdated))
        });
        Arc::clone(sources.entry(source).or_default())
    }
}

/// Fetches the keys of a rule's issuer, from the URLs that `MeshSettings.jwt` allows.
pub async fn fetch_issuer_keys(mesh: &Mesh, rule: &JoinJwtRule) -> Result<JwkSet, String> {
    let defaults = JwtSettings::default();
    let settings = mesh.settings().map_or(&defaults, |it| &it.object.spec.jwt);
    let json = fetch_keys(settings, &key_source(rule)).await;
    let json = json.map_err(|error| error.to_string())?;
    JwkSet::parse(json.as_bytes()).map_err(|error| error.to_string())
}

fn key_source(rule: &JoinJwtRule) -> KeySource {
    if rule.jwks_url.is_empty() {
        KeySource {
            url: format!("{}{DISCOVERY_PATH}", rule.issuer.trim_end_matches('/')),
            discovered_issuer: rule.issuer.clone(),
            ..KeySource::default()
        }
    } else {
        KeySource {
            url: rule.jwks_url.clone(),
            ..KeySource::default()
        }
    }
}
