//! HTTP basic authentication (RFC 7617). Hashes are computed off the threads that serve traffic.

use super::decision::{CheckError, Rejection};
use super::grant::Grant;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, StatusCode};
use proxy_rules::password::Users;
use proxy_rules::snapshot::BasicAuth;
use proxy_wire::tls::ClientKeys;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use zeroize::Zeroizing;

/// The hashes that the process computes at once. Wrong passwords can occupy no more cores.
static HASHING: Semaphore = Semaphore::const_new(1);
/// The requests that may wait for that. Those with a recently verified password never wait.
static WAITING: Semaphore = Semaphore::const_new(256);
/// The time limit for the arrival of the file, and for the hash.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on `Authorization`, because the time of MD5-crypt grows with the password's length.
const MAX_HEADER_BYTES: usize = 1024;

/// A user name and a password.
struct Credentials(Vec<u8>, Zeroizing<Vec<u8>>);

/// Fails unless the request has the password of a user.
pub(super) async fn verify(
    config: &BasicAuth,
    keys: &ClientKeys,
    headers: &HeaderMap,
    grant: &mut Grant,
) -> Result<(), Rejection> {
    let id = config.users_id.as_ref().ok_or(CheckError::NoSecret)?;
    let credentials = credentials(headers).ok_or_else(|| challenge(config))?;
    let users = timeout(TIMEOUT, keys.users(id)).await;
    let users = users.map_err(|_| CheckError::NoUsers)?;
    let is_correct = match users.recall(&credentials.0, &credentials.1) {
        Some(known) => known,
        None => {
            let hashed = timeout(TIMEOUT, hash(users, credentials)).await;
            hashed.map_err(|_| CheckError::Overloaded)??
        }
    };
    if !is_correct {
        return Err(challenge(config));
    }
    grant.removed.push(AUTHORIZATION.to_string());
    Ok(())
}

/// Returns whether the password is correct.
async fn hash(users: Arc<Users>, credentials: Credentials) -> Result<bool, CheckError> {
    let _waiting = WAITING.try_acquire().map_err(|_| CheckError::Overloaded)?;
    let permit = HASHING.acquire().await;
    let hashing = spawn_blocking(move || {
        // The hash continues if the request is cancelled.
        let (_permit, Credentials(name, password)) = (permit, credentials);
        // A page's requests arrive together, and the first has verified the password.
        let known = users.recall(&name, &password);
        known.unwrap_or_else(|| users.verify(&name, &password))
    });
    hashing.await.map_err(|_| CheckError::Overloaded)
}

fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || value.len() > MAX_HEADER_BYTES {
        return None;
    }
    let decoded = Zeroizing::new(STANDARD.decode(encoded.trim()).ok()?);
    let mut parts = decoded.splitn(2, |byte| *byte == b':').map(<[u8]>::to_vec);
    Some(Credentials(parts.next()?, parts.next()?.into()))
}

fn challenge(config: &BasicAuth) -> Rejection {
    let headers = HeaderMap::from_iter([
        (WWW_AUTHENTICATE, config.challenge.clone()),
        (CONTENT_TYPE, HeaderValue::from_static("text/plain")),
    ]);
    let body = Bytes::from_static(b"Unauthorized\n");
    Rejection::denied(StatusCode::UNAUTHORIZED, headers, body)
}
