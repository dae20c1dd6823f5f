//! The algorithms of TLS.

use rustls::NamedGroup;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// Returns the default algorithms, with P-384 last. A client would otherwise generate a P-384 key
/// for each first handshake, which is slow, and which Envoy and many other servers do not accept.
pub fn provider() -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    let groups = &mut provider.kx_groups;
    groups.sort_by_key(|it| it.name() == NamedGroup::secp384r1);
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_two_groups_share_one_key() {
        let groups = provider().kx_groups;
        let first = [groups[0].name(), groups[1].name()];
        assert_eq!(first, [NamedGroup::X25519MLKEM768, NamedGroup::X25519]);
    }
}
