//! The filter that normalizes the paths of a workload port, served by ECDS. It runs `paths.lua`
//! only while a policy of the port reads the path, so that other applications get it unchanged.
//!
//! The listener's `normalize_path` cannot do that: a first policy would have to close all open
//! connections. The script is part of the resource, so any change to it needs a new feature level.

use std::sync::Arc;

use xds_api::envoy::config::rbac::v3::Policy;
use xds_api::envoy::extensions::filters::http::lua::v3::Lua;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;

use super::{envoy_instance, headers, http};
use crate::names::PathFilterName;
use crate::translate::TranslatedResource;
use crate::translate::authz::rbac::path_policy;
use crate::translate::authz::rules::WorkloadRules;
use crate::translate::messages::{extension, pack};
use crate::translate::rate_limits::WorkloadLimits;
use controller_model::{Mesh, Name};

const SCRIPT: &str = include_str!("paths.lua");
/// What the script leaves in no path: an empty segment or one of dots, a backslash, and an encoded
/// NUL or unreserved character. `\C` is any byte.
const UNNORMALIZED_PATTERN: &str =
    r"(?i)\C*(?://|/\.\.?(?:[/;]|$)|\\|%(?:00|2[de]|3[0-9]|[46][1-9a-f]|[57][0-9a]|5f|7e))\C*";

/// Builds a filter that fetches its config by ECDS.
pub(super) fn http_filter(name: &PathFilterName) -> HttpFilter {
    http::optional_filter::<Lua>(name.to_string())
}

pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    let filter = PathFilterName::parse(&name)?;
    envoy_instance(mesh, &filter.workload)?.port(filter.port)?;
    let config = if is_needed(mesh, &filter.workload, filter.port) {
        http::lua(SCRIPT.to_owned())
    } else {
        pack(&Rbac::default())
    };
    let config = extension(&name, config);
    Some(TranslatedResource::leaf(name, &config))
}

/// Returns whether a port's filter normalizes paths.
pub(super) fn is_needed(mesh: &Mesh, workload: &Name, port: u16) -> bool {
    let rules = WorkloadRules::new(mesh, workload, &mesh.merged_labels(workload));
    !rules.auth.for_port(port).is_empty()
        || headers::matches_paths(&rules, &WorkloadLimits::new(mesh, workload), port)
}

/// Builds the deny rule that keeps a port's policies safe if Envoy rejects the script, or if the
/// script fails: Envoy would then continue with the path as it was sent.
pub(super) fn deny_unnormalized() -> (String, Policy) {
    (
        "unnormalized/paths".to_owned(),
        path_policy(UNNORMALIZED_PATTERN),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deny_rule_matches_only_what_the_script_would_change() {
        let pattern = format!("^(?:{})$", UNNORMALIZED_PATTERN.replace(r"\C", "."));
        let denied = regex::Regex::new(&pattern).expect("valid");
        for path in ["//a", "/a//", "/./a", "/a/..", "/..;x/a", r"/a\b"] {
            assert!(denied.is_match(path), "{path}");
        }
        for path in ["/", "/a/", "/.well-known/a..b", "/.../a", "/100%", "/a;b"] {
            assert!(!denied.is_match(path), "{path}");
        }
        for byte in 0..=u8::MAX {
            let is_unreserved = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
            let path = format!("/%{byte:02X}");
            assert_eq!(denied.is_match(&path), is_unreserved || byte == 0, "{path}");
        }
    }
}
