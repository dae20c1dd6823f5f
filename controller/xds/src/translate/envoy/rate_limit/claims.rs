//! The action that reads a limit's key from a verified token.

use xds_api::envoy::config::route::v3::rate_limit::action::ActionSpecifier;
use xds_api::envoy::extensions::rate_limit_descriptors::expr::v3::Descriptor;
use xds_api::envoy::extensions::rate_limit_descriptors::expr::v3::descriptor::ExprSpecifier;

use crate::translate::messages::{extension, pack};
use controller_model::kinds::jwt_policy::is_nested_claim;

/// The dynamic metadata in which the JWT filter stores a verified token's payload.
const JWT_FILTER: &str = "envoy.filters.http.jwt_authn";
const JWT_PAYLOAD: &str = "payload";
/// Larger numbers do not fit CEL's `int`.
const MAX_INTEGER: &str = "9e18";

/// Builds the action that sets the entry `key` to a claim, or to `fallback` if there is none.
pub(super) fn action(claim: &str, key: &str, fallback: &str) -> ActionSpecifier {
    let mut path = vec![JWT_PAYLOAD];
    if is_nested_claim(claim) {
        path.extend(claim.split('.'));
    } else {
        path.push(claim);
    }
    let descriptor = Descriptor {
        descriptor_key: key.to_owned(),
        expr_specifier: Some(ExprSpecifier::Text(expression(&path, fallback))),
    };
    let name = "envoy.rate_limit_descriptors.expr";
    ActionSpecifier::Extension(extension(name, pack(&descriptor)))
}

/// Builds the CEL expression for a claim. It must not fail for any token, because that would exempt
/// the request from the limit.
fn expression(path: &[&str], fallback: &str) -> String {
    let filter = quote(JWT_FILTER);
    let mut conditions = vec![format!("{filter} in metadata.filter_metadata")];
    let mut value = format!("metadata.filter_metadata[{filter}]");
    for name in path.iter().map(|name| quote(name)) {
        conditions.push(format!("type({value}) == map && {name} in {value}"));
        value = format!("{value}[{name}]");
    }
    // Envoy stores every number as a `double`, and would print only six digits of it.
    let is_number =
        format!("type({value}) == double && {value} > -{MAX_INTEGER} && {value} < {MAX_INTEGER}");
    let (is_present, fallback) = (conditions.join(" && "), quote(fallback));
    format!("!({is_present}) ? {fallback} : {is_number} ? int({value}) : {value}")
}

/// Builds a CEL string literal. It escapes so much that no text of a user can become code.
fn quote(text: &str) -> String {
    let escape = |letter: char| {
        if letter.is_ascii_alphanumeric() || "-_.".contains(letter) {
            letter.to_string()
        } else {
            format!("\\U{:08x}", u32::from(letter))
        }
    };
    format!("'{}'", String::from_iter(text.chars().map(escape)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_claim_name_can_end_a_literal() {
        assert_eq!(super::quote("a'\\é"), r"'a\U00000027\U0000005c\U000000e9'");
    }
}
