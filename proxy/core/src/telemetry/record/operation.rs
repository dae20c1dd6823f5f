//! Path templates, which group requests without any configuration and without their identifiers.

use super::RecordKind;
use arrayvec::ArrayString;
use http::Method;
use std::sync::Arc;
use xds_api::traffic::{ID_PLACEHOLDER, REST_PLACEHOLDER};

/// Deeper paths are usually file trees, in which every path differs.
const MAX_SEGMENTS: usize = 8;
/// Fits the method of any usual gRPC service.
const MAX_BYTES: usize = 160;
/// A full template may still get a slash and the placeholder for the rest.
const CAPACITY: usize = MAX_BYTES + 1 + REST_PLACEHOLDER.len();
/// The longest registered method, `UPDATEREDIRECTREF`, has 17 bytes.
const MAX_METHOD_BYTES: usize = 20;
/// From this length, a segment with a digit is a hash or a token, not a name such as `v1beta1`.
const TOKEN_BYTES: usize = 16;

/// Returns the method of a gRPC request, such as `/shop.Cart/Add`. For other requests, returns the
/// HTTP method and the path with placeholders for identifiers, such as `GET /users/{id}`.
pub(crate) fn operation(kind: RecordKind, method: &Method, path: &str) -> Arc<str> {
    let is_grpc = kind == RecordKind::Grpc;
    let mut text = ArrayString::<CAPACITY>::new();
    if !is_grpc {
        let method = Some(method.as_str()).filter(|name| name.len() <= MAX_METHOD_BYTES);
        text.push_str(method.unwrap_or("OTHER"));
        text.push(' ');
    }
    for (index, segment) in path.split('/').enumerate() {
        if index > 0 {
            text.push('/');
        }
        let is_id = !is_grpc && is_identifier(segment);
        let segment = if is_id { ID_PLACEHOLDER } else { segment };
        if index > MAX_SEGMENTS || text.len() + segment.len() > MAX_BYTES {
            text.push_str(REST_PLACEHOLDER);
            break;
        }
        text.push_str(segment);
    }
    text.as_str().into()
}

/// Returns whether a segment looks like a number, a date, a UUID, a hash, a token or an email
/// address.
fn is_identifier(segment: &str) -> bool {
    let digits = segment.bytes().filter(u8::is_ascii_digit).count();
    if digits == 0 {
        return segment.contains('@');
    }
    let letters = segment.bytes().filter(u8::is_ascii_alphabetic).count();
    let is_email = segment.contains('@') || segment.contains("%40");
    digits > letters || digits >= 4 || segment.len() >= TOKEN_BYTES || is_email
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, expected: &str) {
        let actual = operation(RecordKind::Http, &Method::GET, path);
        assert_eq!(&*actual, format!("GET {expected}"), "{path}");
    }

    #[test]
    fn identifiers_become_placeholders() {
        check("/", "/");
        check("/api/v1/users/", "/api/v1/users/");
        check("/v1beta1/oauth2/s3", "/v1beta1/oauth2/s3");
        check("/users/7/orders/2026-12-24", "/users/{id}/orders/{id}");
        check("/a/123e4567-e89b-12d3-a456-426614174000", "/a/{id}");
        check("/reset/kXq9ZtPwLmNbVcRyHs", "/reset/{id}");
        check("/sku/ABCDE1234", "/sku/{id}");
        check("/users/ann%40example.com", "/users/{id}");
    }

    #[test]
    fn long_paths_are_truncated() {
        check("/a/b/c/d/e/f/g/h/i/j", "/a/b/c/d/e/f/g/h/{...}");
        check(&format!("/a/{}/b", "x".repeat(60_000)), "/a/{...}");
        let full = format!("/{}", "x".repeat(MAX_BYTES - "GET /".len()));
        check(&format!("{full}/b"), &format!("{full}/{{...}}"));
    }

    #[test]
    fn grpc_method_is_unchanged() {
        let path = "/shop.v2beta1.Inventory/Get";
        assert_eq!(&*operation(RecordKind::Grpc, &Method::POST, path), path);
    }
}
