//! The settings with which Envoy forwards the requests that Maille's proxy forwards, and reports
//! its denials as that does.

use xds_api::envoy::config::accesslog::v3::access_log_filter::FilterSpecifier;
use xds_api::envoy::config::accesslog::v3::{
    AccessLogFilter, ComparisonFilter, ResponseFlagFilter, StatusCodeFilter,
};
use xds_api::envoy::config::common::mutation_rules::v3::{HeaderMutation, header_mutation};
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::{
    HeaderValue, HeaderValueOption, Http1ProtocolOptions, RuntimeUInt32,
};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::UpgradeConfig;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager, LocalReplyConfig, ResponseMapper,
};
use xds_api::envoy::extensions::http::early_header_mutation::header_mutation::v3 as early;

use crate::translate::messages::{extension, pack, regex_matcher};

/// The upgrades that Envoy tunnels. It needs each by name: WebSocket, and `kubectl exec`.
/// Docker's `tcp` would hang, because Envoy withholds its request's body until the server switches.
const UPGRADES: [&str; 2] = ["websocket", "spdy/3.1"];
/// The host of an HTTP/1.0 request that names none (RFC 6761 §6.4).
const DEFAULT_HOST: &str = "sidecar.invalid";
/// The `maille-error` of each status with which a policy rejects a request.
const DENIALS: [(u32, &str); 3] = [
    (401, "unauthenticated"),
    (403, "denied"),
    (429, "rate_limited"),
];
/// Envoy's flag for the response of an authorizer, such as a login page.
const AUTHORIZER_FLAG: &str = "UAEX";

/// Accepts HTTP/1.0, any method, and any offer of an upgrade.
pub(super) fn accept_ordinary_requests(manager: &mut HttpConnectionManager) {
    manager.http_protocol_options = Some(Http1ProtocolOptions {
        accept_http_10: true,
        default_host_for_http_10: DEFAULT_HOST.to_owned(),
        allow_custom_methods: true,
        // A server may ignore an offer (RFC 9110 §7.8), but Envoy would respond with 403.
        ignore_http_11_upgrade: other_than(&UPGRADES)
            .iter()
            .map(|it| regex_matcher(format!("(?i){it}")))
            .collect(),
    });
    let upgrades = UPGRADES.map(|name| UpgradeConfig {
        upgrade_type: name.to_owned(),
    });
    manager.upgrade_configs = upgrades.into();
}

/// Hides the mesh's TLS from the application, and names the reason of each denial, by which a
/// client's sidecar counts it. `modern` means Envoy 1.40 or later.
pub(super) fn serve_like_a_sidecar(manager: &mut HttpConnectionManager, modern: bool) {
    if !modern {
        // It forwards the bytes after any other offer before the server has accepted that, and the
        // server may read them as requests that no policy has seen.
        manager.upgrade_configs.truncate(1);
    }
    // Envoy always sets this header. It would derive `https` from the connection.
    let scheme = header("x-forwarded-proto", "http", HeaderAppendAction::AddIfAbsent);
    let mutations = vec![HeaderMutation {
        action: Some(header_mutation::Action::Append(scheme)),
    }];
    let config = pack(&early::HeaderMutation { mutations });
    let name = "envoy.http.early_header_mutation.header_mutation";
    manager
        .early_header_mutation_extensions
        .push(extension(name, config));

    let mapper = |filter, headers_to_add| ResponseMapper {
        filter: Some(AccessLogFilter {
            filter_specifier: Some(filter),
        }),
        headers_to_add,
    };
    let flags = vec![AUTHORIZER_FLAG.to_owned()];
    // A gateway replaces the body of a response that has the header.
    let unchanged = mapper(
        FilterSpecifier::ResponseFlagFilter(ResponseFlagFilter { flags }),
        Vec::new(),
    );
    let denials = DENIALS.map(|(status, reason)| {
        let value = Some(RuntimeUInt32 {
            default_value: status,
            runtime_key: "maille.unused".to_owned(),
        });
        let filter = StatusCodeFilter {
            comparison: Some(ComparisonFilter { value }),
        };
        let header = header(
            "maille-error",
            reason,
            HeaderAppendAction::OverwriteIfExistsOrAdd,
        );
        mapper(FilterSpecifier::StatusCodeFilter(filter), vec![header])
    });
    manager.local_reply_config = Some(LocalReplyConfig {
        mappers: std::iter::once(unchanged).chain(denials).collect(),
    });
}

fn header(key: &str, value: &str, action: HeaderAppendAction) -> HeaderValueOption {
    HeaderValueOption {
        header: Some(HeaderValue {
            key: key.to_owned(),
            value: value.to_owned(),
            ..HeaderValue::default()
        }),
        append_action: action.into(),
        ..HeaderValueOption::default()
    }
}

/// Returns expressions for every text but these, which must be ASCII and differ in their first
/// character. RE2 has no negation, and one expression would exceed Envoy's default size limit.
fn other_than(words: &[&str]) -> Vec<String> {
    let initials: String = words.iter().filter_map(|it| it.chars().next()).collect();
    let mut alternatives = vec![format!("[^{initials}].*")];
    for word in words {
        for length in 1..word.len() {
            let (start, next) = (
                regex::escape(&word[..length]),
                regex::escape(&word[length..=length]),
            );
            alternatives.push(format!("{start}(?:[^{next}].*)?"));
        }
        alternatives.push(format!("{}.+", regex::escape(word)));
    }
    alternatives
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_upgrade_is_either_tunnelled_or_ignored() {
        let ignored = regex::Regex::new(&format!("^(?i:{})$", other_than(&UPGRADES).join("|")))
            .expect("valid");
        for offer in [
            "TLS/1.2",
            "t",
            "s",
            "tcp",
            "spdy/3",
            "spdy/3x1",
            "websockets",
            "derp",
        ] {
            assert!(ignored.is_match(offer), "{offer}");
        }
        for offer in ["WebSocket", "SPDY/3.1"] {
            assert!(!ignored.is_match(offer), "{offer}");
        }
    }

    #[test]
    fn an_older_envoy_tunnels_only_websockets_to_its_application() {
        for (modern, expected) in [(true, &UPGRADES[..]), (false, &["websocket"])] {
            let mut manager = HttpConnectionManager::default();
            accept_ordinary_requests(&mut manager);
            serve_like_a_sidecar(&mut manager, modern);
            let names = manager.upgrade_configs.iter().map(|it| &*it.upgrade_type);
            assert_eq!(Vec::from_iter(names), expected);
        }
    }
}
