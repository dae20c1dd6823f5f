//! The reader of PEM values that are stored in the mesh's state or in Kubernetes.
//!
//! They are decoded on each use, and the replicas of all releases must agree on the result. So this
//! reader must keep accepting the same text: it repairs a block's layout, and skips unknown labels.

use std::fmt::Display;

use rustls::pki_types::pem::PemObject;
use zeroize::Zeroizing;

use super::{PemError, parse_certificates};
use crate::util::text;

/// Returns the blocks of the type `T`, or `None` if there is none or one is damaged.
pub fn all<T: PemObject>(value: &[u8]) -> Option<Vec<T>> {
    let items: Result<Vec<T>, _> = T::pem_slice_iter(&blocks(value)?).collect();
    items.ok().filter(|items| !items.is_empty())
}

/// Returns the first block of the type `T`, unless it is damaged.
pub fn first<T: PemObject>(value: &[u8]) -> Option<T> {
    T::from_pem_slice(&blocks(value)?).ok()
}

/// Logs why these certificates would be rejected as new input, so that no block is skipped
/// silently.
pub fn warn_if_malformed(source: impl Display, certificates: &[u8]) {
    if let Err(error) = parse_certificates(certificates)
        && !matches!(error, PemError::Missing(_))
    {
        tracing::warn!(%source, %error, "the certificates are malformed, and some may be ignored");
    }
}

fn blocks(value: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let blocks = normalize(value)?;
    if !blocks.is_empty() {
        return Some(blocks);
    }
    // A Secret that was created from a UTF-16 file has no marker in ASCII.
    normalize(Zeroizing::new(text::decode(value).ok()?).as_bytes())
}

/// Rewrites the blocks without white space and without `\n` written as two characters. Drops the
/// text between them. Returns `None` if a marker is damaged or has no partner.
fn normalize(value: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    // Room for the line breaks, so that no reallocation leaves a copy of a key.
    let mut output = Zeroizing::new(Vec::with_capacity(2 * value.len()));
    let mut rest = value;
    loop {
        let (comment, block) = split_once(rest, b"-----BEGIN ").unzip();
        let comment = comment.unwrap_or(rest);
        if split_once(comment, b"-BEGIN").is_some() || split_once(comment, b"-END").is_some() {
            return None;
        }
        let Some(block) = block else {
            return Some(output);
        };
        let (label, block) = split_once(block, b"-----")?;
        let end = [b"-----END ", label, b"-----"].concat();
        let (body, after) = split_once(block, &end)?;
        output.extend([b"-----BEGIN ", label, b"-----\n"].concat());
        let mut bytes = body.iter().copied().peekable();
        while let Some(byte) = bytes.next() {
            let is_escape = byte == b'\\' && bytes.next_if(|next| b"nr".contains(next)).is_some();
            if !is_escape && !byte.is_ascii_whitespace() {
                output.push(byte);
            }
        }
        output.extend([&b"\n"[..], &end, b"\n"].concat());
        rest = after;
    }
}

fn split_once<'a>(text: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let mut windows = text.windows(separator.len());
    let start = windows.position(|window| window == separator)?;
    Some((&text[..start], &text[start + separator.len()..]))
}
