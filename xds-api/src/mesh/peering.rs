//! The names by which controllers, proxies and gateways refer to what peered meshes share.

use aws_lc_rs::digest::{SHA256, digest};

/// Follows a Service's name in the name of its import, which no Service can have.
pub const IMPORT_SUFFIX: &str = ".clusterset";

/// The server name with which a gateway's client reaches a controller.
pub const CONTROLLER_SERVER_NAME: &str = "controller.maille";

/// The bytes of a hash that make up a label.
const LABEL_BYTES: usize = 8;

/// Returns the DNS label that stands for a cluster's or a workload's name. A server name is sent in
/// plaintext, so it does not contain the name itself.
pub fn label(name: &str) -> String {
    hex::encode(&digest(&SHA256, name.as_bytes()).as_ref()[..LABEL_BYTES])
}

/// The endpoint that a gateway's client has chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PassthroughTarget<'a> {
    /// The [`label`] of the endpoint's workload.
    pub workload: &'a str,
    /// The [`label`] of its cluster, `<namespace>/<service>:<port>`.
    pub cluster: &'a str,
}

impl<'a> PassthroughTarget<'a> {
    /// Returns the labels that precede `<port>.maille` in the server name for an endpoint.
    pub fn prefix(cluster: &str, workload: &str) -> String {
        format!("{}.{}.", label(workload), label(cluster))
    }

    /// Parses `<workload>.<cluster>.<port>.maille`.
    pub fn parse(server_name: &'a str) -> Option<Self> {
        let mut labels = server_name.strip_suffix(".maille")?.split('.');
        match [(); 4].map(|()| labels.next()) {
            [Some(workload), Some(cluster), Some(_port), None] => Some(Self { workload, cluster }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_the_same_in_every_release() {
        assert_eq!(label("abc"), "ba7816bf8f01cfea");
    }

    #[test]
    fn only_complete_server_names_have_a_target() {
        let name = PassthroughTarget::prefix("shop/web:80", "web-1") + "8080.maille";
        let (workload, cluster) = (&label("web-1"), &label("shop/web:80"));
        let expected = PassthroughTarget { workload, cluster };
        assert_eq!(PassthroughTarget::parse(&name), Some(expected));
        for name in ["80.maille", "a.b.c.80.maille", "a.b.80.example", ""] {
            assert_eq!(PassthroughTarget::parse(name), None, "{name}");
        }
    }
}
