//! Translates path and host rewrites.

use super::super::header_value;
use crate::filter::{Filter, HostRewrite, PathRewrite};
use crate::translate::strict::{FieldContext, ValidationError, invalid, regex, required};
use xds_api::envoy::config::route::v3::RouteAction;
use xds_api::envoy::config::route::v3::route_action::HostRewriteSpecifier;
use xds_api::envoy::r#type::matcher::v3::RegexMatchAndSubstitute;

pub(super) fn path(action: &RouteAction) -> Result<Option<Filter>, ValidationError> {
    let rewrite = match (action.prefix_rewrite.as_str(), action.regex_rewrite.clone()) {
        ("", None) => return Ok(None),
        (prefix, None) => PathRewrite::Prefix(prefix.into()),
        ("", Some(rewrite)) => regex_rewrite(rewrite).within("regex_rewrite")?,
        _ => return invalid("regex_rewrite", "cannot be combined with prefix_rewrite"),
    };
    Ok(Some(Filter::Rewrite(rewrite)))
}

pub(super) fn host(action: &RouteAction) -> Result<Option<Filter>, ValidationError> {
    let host = match &action.host_rewrite_specifier {
        None => return Ok(None),
        Some(HostRewriteSpecifier::HostRewriteLiteral(host)) => host,
    };
    let host = header_value(host).within("host_rewrite_literal")?;
    Ok(Some(Filter::Host(HostRewrite(host))))
}

fn regex_rewrite(proto: RegexMatchAndSubstitute) -> Result<PathRewrite, ValidationError> {
    let pattern = required("pattern", proto.pattern)?;
    Ok(PathRewrite::Regex {
        regex: regex("pattern.regex", &pattern.regex)?,
        with: substitution(&proto.substitution)
            .within("substitution")?
            .into(),
    })
}

/// Converts RE2's `\N` and `\\` to the `regex` crate's syntax, `${N}` and `$$`.
fn substitution(proto: &str) -> Result<String, ValidationError> {
    let mut output = String::with_capacity(proto.len());
    let mut rest = proto.chars();
    while let Some(next) = rest.next() {
        match next {
            '$' => output.push_str("$$"),
            '\\' => match rest.next() {
                Some('\\') => output.push('\\'),
                Some(group) if group.is_ascii_digit() => {
                    output.push_str("${");
                    output.push(group);
                    output.push('}');
                }
                _ => {
                    return Err(ValidationError::new(format!(
                        "{proto:?}: \\ must be followed by a digit or \\"
                    )));
                }
            },
            other => output.push(other),
        }
    }
    Ok(output)
}
