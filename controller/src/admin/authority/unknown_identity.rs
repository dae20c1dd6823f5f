//! Warns about the revocation of an identity that is probably mistyped.
//!
//! Such a revocation succeeds, because an operator may block an identity before its first use.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::admin::Principal;
use controller_core::consensus::Consensus;
use controller_model::{Kind, Revocation, State};

/// How long the search of the issuance log may delay the response. The log can hold millions of
/// records, and the revocation is already in effect.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// An identity is suggested if it differs by at most this many characters. That covers a typo in
/// both the namespace and the service account.
const MAX_WORKLOAD_DISTANCE: usize = 4;
/// The limit for the name of an administrator, where a transposition counts as two.
const MAX_ADMIN_DISTANCE: usize = 2;

/// Returns a warning if nothing shows that the revoked identity exists.
pub(in crate::admin) async fn warning(
    consensus: &dyn Consensus,
    state: &State,
    principal: &Principal,
    revocation: &Revocation,
) -> Option<String> {
    let id = &*state.mesh().current_identity(&revocation.spiffe_id);
    let undo = format!("to undo this revocation, run `maille ca unrevoke {id}`");
    if revocation.is_certificate() {
        return None;
    }
    if revocation.is_administrator() {
        // Admin certificates are issued offline, so only a near miss is evidence of a typo.
        let known = authors(state, principal);
        let near = nearest(id, known, MAX_ADMIN_DISTANCE).filter(|near| *near != id)?;
        return Some(format!(
            "{id} has not written anything in this mesh; did you mean {near}? If so, revoke that \
             identity; {undo}"
        ));
    }
    let (known, is_complete) = other_identities(consensus, state, id).await?;
    let finding = if is_complete {
        format!("the issuance log shows that no certificate was ever issued to {id}")
    } else {
        format!("{id} has no valid certificate, and the issuance log could not be searched fully")
    };
    let near = nearest(id, known.iter().map(String::as_str), MAX_WORKLOAD_DISTANCE);
    Some(match near {
        Some(near) => {
            format!("{finding}; did you mean {near}? If so, revoke that identity; {undo}")
        }
        None => format!("{finding}; `maille ca log` lists the identities; {undo}"),
    })
}

/// Collects the identities in the issuance log, and whether all records were read. Returns `None`
/// as soon as it finds `id`.
async fn other_identities(
    consensus: &dyn Consensus,
    state: &State,
    id: &str,
) -> Option<(BTreeSet<String>, bool)> {
    let recent = state.issuance().records_from(0);
    let current = |id: &str| state.mesh().current_identity(id).into_owned();
    let mut known: BTreeSet<String> = recent.map(|record| current(&record.spiffe_id)).collect();
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let mut from = 0;
    while !known.contains(id) {
        let Ok(Ok(records)) = timeout_at(deadline, consensus.issuance_records(from)).await else {
            return Some((known, false));
        };
        let Some(last) = records.last() else {
            return Some((known, true));
        };
        from = last.number + 1;
        known.extend(records.iter().map(|record| current(&record.spiffe_id)));
    }
    None
}

/// Returns the caller and the authors of all objects and join tokens.
fn authors<'a>(state: &'a State, caller: &'a Principal) -> BTreeSet<&'a str> {
    let objects = Kind::ALL.iter();
    let objects = objects.flat_map(|kind| state.mesh().list_stored(*kind));
    let objects = objects.map(|(_, stored)| &**stored.author);
    let tokens = state.tokens().values().map(|token| token.author.as_str());
    objects.chain(tokens).chain([caller.as_str()]).collect()
}

fn nearest<'a>(
    id: &str,
    known: impl IntoIterator<Item = &'a str>,
    max_distance: usize,
) -> Option<&'a str> {
    let candidates = known.into_iter();
    let candidates = candidates.filter(|other| other.len().abs_diff(id.len()) <= max_distance);
    let (distance, near) = candidates
        .map(|other| (strsim::levenshtein(id, other), other))
        .min()?;
    (distance <= max_distance).then_some(near)
}
