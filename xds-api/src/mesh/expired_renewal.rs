//! Proof of possession for renewing an expired certificate.

/// The domain separation prefix, so that a signature is valid in no other context.
const CONTEXT: &[u8] = b"maille.v1.LapsedCertificate\0";

/// Returns the message that the expired certificate's key signs for a CSR. Replaying it only yields
/// a certificate for a key that the attacker does not hold.
pub fn message_to_sign(csr: &[u8]) -> Vec<u8> {
    [CONTEXT, csr].concat()
}
