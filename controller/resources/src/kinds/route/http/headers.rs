//! The filters that modify request and response headers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xds_api::other_meshes::linkerd::CLIENT_ID_HEADER;

use crate::kinds::{ObjectValidator, StringFormat, fields::validator::items, is_default, ordered};

/// Header modifications, applied in the order `set`, `add`, `remove`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct HeaderModifier {
    /// Headers to set, replacing any existing values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub set: Vec<Header>,
    /// Headers to add, keeping any existing values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub add: Vec<Header>,
    /// Names of headers to remove.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub remove: Vec<String>,
}

/// A header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Header {
    /// The header name.
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub name: String,
    /// The header value.
    #[schemars(extend("format" = StringFormat::HeaderValue))]
    pub value: String,
}

impl HeaderModifier {
    pub(super) fn validate(&self, at: &str, validator: &mut ObjectValidator<'_>) {
        let headers = || items(at, "set", &self.set).chain(items(at, "add", &self.add));
        let names: Vec<(String, String)> = headers()
            .map(|(path, header)| (path, &header.name))
            .chain(items(at, "remove", &self.remove))
            .map(|(path, name)| (path, name.to_lowercase()))
            .collect();
        for (path, name) in &names {
            if let Some(reason) = protected_header(name) {
                validator.error(path, format!("`{name}` {reason}"));
            }
        }
        // Envoy ignores an empty value, which would leave the client's value in place.
        for (path, _) in headers().filter(|(_, header)| header.value.is_empty()) {
            let message = "the value is empty; set one, or list the header in `remove`";
            validator.error(format!("{path}.value"), message);
        }
        for (path, _) in headers().filter(|(_, it)| it.name.eq_ignore_ascii_case(CLIENT_ID_HEADER))
        {
            validator.warning(path, "the server's sidecar removes this identity header");
        }
        if names.is_empty() {
            let message = "this filter changes nothing; specify `set`, `add` or `remove`";
            validator.warning(at, message);
        }
        validator.reject_duplicates(names, "header");
    }
}

/// Returns the reason why a route may not modify this header, if any.
fn protected_header(name: &str) -> Option<&'static str> {
    match name {
        "host" => Some("cannot be modified here; use a URLRewrite filter with `hostname`"),
        "connection" | "transfer-encoding" | "content-length" | "upgrade" | "te" | "trailer"
        | "keep-alive" => Some("is a connection-level header and cannot be modified by a route"),
        "x-forwarded-client-cert" => {
            Some("carries the client's verified identity and cannot be modified by a route")
        }
        _ => None,
    }
}
