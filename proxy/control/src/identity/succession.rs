//! Finds the current trust roots from the one that a join token pins, across root rotations. Pure.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert};
use xds_api::maille::v1::BundleResponse;

/// More than a controller keeps. Each costs a signature check.
const MAX_ROTATIONS: usize = 16;

/// Returns the trust anchors in an unauthenticated bundle: the pinned roots, and each later root
/// that a trusted one has cross-signed.
pub(super) fn trusted_roots(
    bundle: BundleResponse,
    pinned: &[[u8; 32]],
) -> Vec<CertificateDer<'static>> {
    let is_pinned = |root: &Bytes| {
        let hash = digest(&SHA256, root);
        pinned.iter().any(|pinned| hash.as_ref() == pinned)
    };
    let roots = bundle.roots.into_iter().chain(bundle.retired_roots);
    let mut trusted: Vec<Bytes> = roots.filter(is_pinned).collect();
    for successor in bundle.cross_signed.into_iter().take(MAX_ROTATIONS) {
        if trusted.iter().any(|root| is_successor(&successor, root)) {
            trusted.push(successor);
        }
    }
    trusted.into_iter().map(|der| der.to_vec().into()).collect()
}

/// Returns whether `root` has signed a certificate that may itself sign issuing certificates. The
/// path lengths in a cross-signed root allow only one rotation, so no ordinary chain spans two.
fn is_successor(certificate: &[u8], root: &[u8]) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
        return false;
    };
    let constraints = parsed.basic_constraints().ok().flatten();
    let is_root =
        constraints.is_some_and(|it| it.value.ca && it.value.path_len_constraint != Some(0));
    let root = CertificateDer::from(root);
    let Ok(signer) = EndEntityCert::try_from(&root) else {
        return false;
    };
    let (signed, signature) = (
        parsed.tbs_certificate.as_ref(),
        &parsed.signature_value.data,
    );
    let mut algorithms = ALL_VERIFICATION_ALGS.iter();
    is_root && algorithms.any(|it| signer.verify_signature(*it, signed, signature).is_ok())
}
