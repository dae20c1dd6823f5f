//! Request mirror filter. It only samples; the router sends the copies.

use super::FilterContext;
use serde::Serialize;
use std::sync::Arc;

/// A request mirror. Its responses are discarded.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Mirror {
    /// The target cluster. Nothing is mirrored if it is missing from the snapshot.
    pub cluster: Arc<str>,
    /// The fraction of requests to mirror, per million.
    pub per_million: u32,
}

pub(super) fn on_request<'a>(mirrors: &'a [Mirror], context: &mut FilterContext<'a>) {
    let is_sampled = |mirror: &&Mirror| rand::random_range(0..1_000_000) < mirror.per_million;
    context.mirrors.extend(mirrors.iter().filter(is_sampled));
}
