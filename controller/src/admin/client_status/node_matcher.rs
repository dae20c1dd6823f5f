//! Compiled CSDS node matchers, which select xDS clients.

use regex::{Regex, RegexBuilder};
use tonic::Status;
use xds_api::envoy::r#type::matcher::v3::NodeMatcher;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;

/// The limit per request, far above practical use.
const MAX_MATCHERS: usize = 256;
/// The size limit of a compiled regex.
const MAX_REGEX_BYTES: usize = 64 << 10;

#[derive(Debug)]
enum NodePattern {
    Exact(String),
    Prefix(String),
    Suffix(String),
    Regex(Regex),
}

/// A set of node ID patterns. An empty set matches all clients.
#[derive(Debug)]
pub(in crate::admin) struct NodeMatchers(Vec<NodePattern>);

impl NodeMatchers {
    /// Compiles the matchers of a request.
    ///
    /// # Errors
    /// A matcher uses metadata or `ignore_case`, has no supported pattern, or has an invalid regex.
    pub(in crate::admin) fn compile(matchers: &[NodeMatcher]) -> Result<Self, Status> {
        if matchers.len() > MAX_MATCHERS {
            return Err(invalid(&format!(
                "at most {MAX_MATCHERS} matchers are allowed"
            )));
        }
        let patterns = matchers.iter().map(compile_pattern);
        patterns.collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether any pattern matches a node ID, or the set is empty.
    pub(in crate::admin) fn matches(&self, node: &str) -> bool {
        let is_match = |pattern: &NodePattern| match pattern {
            NodePattern::Exact(text) => node == text,
            NodePattern::Prefix(text) => node.starts_with(text.as_str()),
            NodePattern::Suffix(text) => node.ends_with(text.as_str()),
            NodePattern::Regex(regex) => regex.is_match(node),
        };
        self.0.is_empty() || self.0.iter().any(is_match)
    }
}

fn compile_pattern(matcher: &NodeMatcher) -> Result<NodePattern, Status> {
    if !matcher.node_metadatas.is_empty() {
        return Err(invalid(
            "matching by metadata is not supported, because clients report it themselves; match by node_id",
        ));
    }
    let id = matcher.node_id.clone().unwrap_or_default();
    if id.ignore_case {
        return Err(invalid(
            "ignore_case is not supported; node IDs are case-sensitive",
        ));
    }
    match id.match_pattern {
        Some(MatchPattern::Exact(text)) => Ok(NodePattern::Exact(text)),
        Some(MatchPattern::Prefix(text)) => Ok(NodePattern::Prefix(text)),
        Some(MatchPattern::Suffix(text)) => Ok(NodePattern::Suffix(text)),
        Some(MatchPattern::SafeRegex(regex)) => {
            RegexBuilder::new(&format!("^(?:{})$", regex.regex))
                .size_limit(MAX_REGEX_BYTES)
                .build()
                .map(NodePattern::Regex)
                .map_err(|error| invalid(&error.to_string()))
        }
        None => Err(invalid(
            "node_id requires exact, prefix, suffix or safe_regex",
        )),
    }
}

fn invalid(reason: &str) -> Status {
    Status::invalid_argument(format!("node_matchers: {reason}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tonic::Code;
    use xds_api::envoy::r#type::matcher::v3::{RegexMatcher, StringMatcher, StructMatcher};

    use super::*;

    fn matcher(pattern: Option<MatchPattern>) -> NodeMatcher {
        NodeMatcher {
            node_id: Some(StringMatcher {
                match_pattern: pattern,
                ..StringMatcher::default()
            }),
            node_metadatas: Vec::new(),
        }
    }

    fn regex(text: &str) -> NodeMatcher {
        matcher(Some(MatchPattern::SafeRegex(RegexMatcher {
            regex: text.to_owned(),
        })))
    }

    fn check(matchers: &[NodeMatcher], expected: &[&str]) {
        let compiled = NodeMatchers::compile(matchers).unwrap();
        let mut nodes = vec!["pay/db-1", "shop/web-1", "shop/web-2"];
        nodes.retain(|node| compiled.matches(node));
        assert_eq!(nodes, expected, "{matchers:?}");
    }

    #[test]
    fn any_matcher_selects_a_node_and_an_empty_list_selects_all() {
        let exact = matcher(Some(MatchPattern::Exact("shop/web-1".into())));
        let prefix = matcher(Some(MatchPattern::Prefix("shop/".into())));
        let suffix = matcher(Some(MatchPattern::Suffix("-1".into())));
        check(&[], &["pay/db-1", "shop/web-1", "shop/web-2"]);
        check(std::slice::from_ref(&exact), &["shop/web-1"]);
        check(&[prefix], &["shop/web-1", "shop/web-2"]);
        check(&[suffix], &["pay/db-1", "shop/web-1"]);
        check(&[regex("web-."), exact], &["shop/web-1"]);
        check(&[regex("shop/web-.|a")], &["shop/web-1", "shop/web-2"]);
    }

    #[test]
    fn unsupported_matchers_are_rejected() {
        let mut metadata = matcher(Some(MatchPattern::Exact("shop/web-1".into())));
        metadata.node_metadatas.push(StructMatcher {});
        let mut caseless = matcher(Some(MatchPattern::Exact("SHOP/web-1".into())));
        caseless.node_id.as_mut().unwrap().ignore_case = true;
        let many = vec![regex("a"); MAX_MATCHERS + 1];
        for matchers in [
            vec![matcher(None)],
            vec![NodeMatcher::default()],
            vec![regex("(")],
            vec![regex("(?:a{100}){100}")],
            vec![metadata],
            vec![caseless],
            many,
        ] {
            let status = NodeMatchers::compile(&matchers).unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument, "{matchers:?}");
        }
    }
}
