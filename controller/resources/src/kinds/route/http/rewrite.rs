//! The filter that rewrites a request's host or path.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PathMatchType, Rule};
use crate::kinds::{ObjectValidator, StringFormat, is_default, ordered};

/// A rewrite of the request's host or path before it is forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct UrlRewrite {
    /// Replaces the `Host` header. Default: unchanged.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Hostname))]
    pub hostname: Option<String>,
    /// Replaces the path or its matched prefix. Default: unchanged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<PathModifier>,
}

impl UrlRewrite {
    pub(super) fn validate(&self, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
        if self.hostname.is_none() && self.path.is_none() {
            validator.warning(at, "this rewrite changes nothing; set `hostname` or `path`");
        }
        let Some(path) = &self.path else { return };
        if let PathModifier::ReplaceFullPath { replace_full_path } = path
            && replace_full_path.contains('?')
        {
            let message = "a rewrite cannot change the query; remove `?` and what follows it";
            validator.error(format!("{at}.path.replaceFullPath"), message);
        }
        path.validate(rule, &format!("{at}.path"), validator);
    }
}

/// A path replacement, in a rewrite or a redirect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum PathModifier {
    /// The new path. In a redirect it may include a query, which replaces the request's.
    ReplaceFullPath {
        #[schemars(extend("format" = StringFormat::FullPath))]
        replace_full_path: String,
    },
    /// The new prefix. Every match of the rule must be a `PathPrefix`.
    ReplacePrefixMatch {
        #[schemars(extend("format" = StringFormat::PathPrefix))]
        replace_prefix_match: String,
    },
}

impl PathModifier {
    pub(super) fn validate(&self, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
        let mut paths = rule.matches.iter().flat_map(|condition| &condition.path);
        if matches!(self, Self::ReplacePrefixMatch { .. })
            && paths.any(|path| path.match_type != PathMatchType::PathPrefix)
        {
            let message = "ReplacePrefixMatch requires every match of the rule to be a PathPrefix; use ReplaceFullPath";
            validator.error(at, message);
        }
    }
}
