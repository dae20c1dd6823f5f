//! The firewall backends that the tests run against.

/// A place that can hold Maille's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backend {
    IptablesNft,
    IptablesLegacy,
    Nftables,
}

impl Backend {
    pub(crate) const ALL: [Backend; 3] = [Self::IptablesNft, Self::IptablesLegacy, Self::Nftables];

    /// Returns the option of `maille-init` that selects this backend.
    pub(crate) fn option(self) -> &'static str {
        match self {
            Self::IptablesNft => "--iptables=nft",
            Self::IptablesLegacy => "--iptables=legacy",
            Self::Nftables => "--backend=nftables",
        }
    }

    /// Returns the commands that print this backend's rules, for IPv4 and IPv6.
    pub(crate) fn list_commands(self) -> [&'static str; 2] {
        match self {
            Self::IptablesNft => ["iptables-nft-save", "ip6tables-nft-save"],
            Self::IptablesLegacy => ["iptables-legacy-save", "ip6tables-legacy-save"],
            Self::Nftables => ["nft list table ip maille", "nft list table ip6 maille"],
        }
    }
}

/// Declares one test per backend for each of these functions, which take a [`Backend`].
macro_rules! on_each_backend {
    ($($test:ident),+ $(,)?) => {
        $(mod $test {
            use crate::backend::Backend;

            #[test]
            fn iptables_nft() {
                super::$test(Backend::IptablesNft);
            }

            #[test]
            fn iptables_legacy() {
                super::$test(Backend::IptablesLegacy);
            }

            #[test]
            fn nftables() {
                super::$test(Backend::Nftables);
            }
        })+
    };
}
pub(crate) use on_each_backend;
