//! The names of a Gateway's xDS resources.

use std::sync::Arc;

use xds_api::gateway::{RESOURCE_PREFIX, SHARDS, listener_name, shard_name};
use xds_api::type_url::TypeUrl;

use controller_model::Name;

/// The listener `gateway/<namespace>/<name>`, or the routes `gateway/<namespace>/<name>/<shard>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GatewayResource {
    pub(crate) gateway: Name,
    /// `None` for the listener.
    pub(crate) shard: Option<u8>,
}

impl GatewayResource {
    /// Parses a resource name. Only the canonical spelling is accepted.
    pub(crate) fn parse(kind: TypeUrl, text: &str) -> Option<Self> {
        let (namespace, rest) = text.strip_prefix(RESOURCE_PREFIX)?.split_once('/')?;
        let (name, shard) = match kind {
            TypeUrl::Listener => (rest, None),
            TypeUrl::Route => {
                let (name, shard) = rest.split_once('/')?;
                let shard = shard.parse::<u8>().ok().filter(|shard| *shard < SHARDS)?;
                (name, Some(shard))
            }
            _ => return None,
        };
        let gateway = Name::new(namespace, name);
        let canonical = match shard {
            Some(shard) => Self::shard(&gateway, shard),
            None => Self::listener(&gateway),
        };
        (*canonical == *text).then_some(Self { gateway, shard })
    }

    /// Returns the name of a Gateway's listener.
    pub(crate) fn listener(gateway: &Name) -> Arc<str> {
        listener_name(&gateway.namespace, &gateway.name).into()
    }

    /// Returns the name of one shard of a Gateway's routes.
    pub(crate) fn shard(gateway: &Name, shard: u8) -> Arc<str> {
        shard_name(&gateway.namespace, &gateway.name, shard).into()
    }

    /// Returns the names of all shards of a Gateway's routes.
    pub(crate) fn shards(gateway: &Name) -> impl Iterator<Item = Arc<str>> + '_ {
        (0..SHARDS).map(move |shard| Self::shard(gateway, shard))
    }

    /// Returns the name prefix of a Gateway's shards.
    pub(crate) fn shard_prefix(gateway: &Name) -> String {
        format!("{}/", Self::listener(gateway))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_gateway_names_parse() {
        let check = |kind: TypeUrl, text: &str, expected: Option<Option<u8>>| {
            let parsed = GatewayResource::parse(kind, text);
            assert_eq!(parsed.map(|found| found.shard), expected, "{text}");
        };
        check(TypeUrl::Listener, "gateway/shop/edge", Some(None));
        check(TypeUrl::Route, "gateway/shop/edge/63", Some(Some(63)));
        check(TypeUrl::Route, "gateway/shop/edge/64", None);
        check(TypeUrl::Route, "gateway/shop/edge/07", None);
        check(TypeUrl::Route, "gateway/shop/edge", None);
        check(TypeUrl::Cluster, "gateway/shop/edge", None);
        // A Service in the namespace `gateway`.
        check(TypeUrl::Route, "gateway/web:80", None);
    }
}
