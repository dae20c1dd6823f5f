//! The secrets that keep other clients from running a pod's `httpGet` lifecycle hooks. The kubelet
//! has no identity and no reliable address, but it has read the pod's spec.
//!
//! With a sidecar, the secret is a suffix of the container's name, in the hook's path and in the
//! proxy's configuration. A pod in the node mode may lose its proxy, so its hook keeps its port and
//! its path, and has the secret in a header.

/// The header with the secret, in the node mode.
pub const SECRET_HEADER: &str = "maille-hook-secret";

/// The hexadecimal digits of 128 bits.
const SECRET_LEN: usize = 32;
/// Leaves room for a dash and the secret in a DNS label of 63 characters.
const MAX_NAME_LEN: usize = 30;

/// Generates a secret.
pub fn new_secret() -> String {
    hex::encode(rand::random::<[u8; SECRET_LEN / 2]>())
}

/// Appends a secret to a container's name, and shortens the name so that both fit in a DNS label.
pub fn with_secret(container: &str, secret: &str) -> String {
    let name: String = container.chars().take(MAX_NAME_LEN).collect();
    format!("{}-{secret}", name.trim_end_matches('-'))
}

/// Removes the secret from a container's name, if it has one.
pub fn without_secret(container: &str) -> &str {
    match container.rsplit_once('-') {
        Some((name, secret)) if secret.len() == SECRET_LEN => name,
        _ => container,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_secret_is_a_dns_label() {
        let secret = new_secret();
        assert_ne!(secret, new_secret());
        assert_eq!(with_secret(&"a".repeat(63), &secret).len(), 63);
        assert_eq!(without_secret(&with_secret("web-app", &secret)), "web-app");
        assert_eq!(without_secret("web-app"), "web-app");
    }
}
