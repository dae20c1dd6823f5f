//! Envoy's rejection of connection-based authentication (NTLM, Negotiate).
//!
//! Such a login authenticates an HTTP/1 connection (RFC 4559 §6). Envoy shares its upstream
//! connections among all clients, so their requests would run as the user who has logged in.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{DirectResponseAction, Route, RouteConfiguration};
use xds_api::maille::v1::Protocol;

use super::filter::headers::header_option;
use super::matching::route_match;
use crate::scope::Dialect;
use controller_model::kinds::route::http::{Match, ValueMatch, ValueMatchType};
use controller_model::mesh::settings_name;
use controller_model::{Kind, Mesh, MeshMode, ObjectKey};

/// The headers that can carry such a login.
pub const LOGIN_HEADERS: [&str; 2] = ["authorization", "proxy-authorization"];
/// Matches the whole value of such a header. Envoy joins repeated headers with commas.
pub(crate) const LOGIN_PATTERN: &str = r"(?i)(?:.*,)?(?:ntlm|negotiate)[\t ].*";
/// The name of the routes and of the RBAC policy that reject it.
pub(crate) const REJECTION_NAME: &str = "connection-auth";
const FORBIDDEN: u32 = 403;
/// The headers with which a client's Envoy explains the rejection.
const EXPLANATION: [(&str, &str); 2] = [
    ("maille-error", "denied"),
    (
        "maille-error-detail",
        "Envoy rejects NTLM and Negotiate; use Maille's sidecar, or declare the port as tcp",
    ),
];
/// The label of `MeshSettings` that accepts the rejection before an upgrade is finalized.
const ACCEPTANCE_LABEL: &str = "maille.dev/envoy-connection-auth";

/// The text of the check `finalization` for the [`login_changes`].
pub const LOGIN_CHANGE: &str = "Envoys begin to reject requests with NTLM or Negotiate (Kerberos), \
    as clients and as servers; to keep such logins, declare their ports as `appProtocol: tcp`, or \
    use Maille's sidecar at both ends; then, or if there are none, set its label \
    `maille.dev/envoy-connection-auth` to `reject`";

/// Returns `MeshSettings` if Envoys begin to reject logins when the upgrade is finalized. No object
/// shows which clients log in, so only the user can rule that out.
pub fn login_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let is_accepted = mesh.settings().is_some_and(|entry| {
        let value = entry.object.metadata.labels.get(ACCEPTANCE_LABEL);
        value.is_some_and(|value| value == "reject")
    });
    let has_envoy = mesh.instances().iter().any(|(name, entry)| {
        entry.instance.mesh() == MeshMode::Envoy && is_visible(&name.namespace)
    });
    let mut found = BTreeSet::new();
    if has_envoy && !is_accepted {
        found.insert(ObjectKey::new(Kind::MeshSettings, settings_name()));
    }
    found
}

/// Returns whether a value of one of the [`LOGIN_HEADERS`] logs in its connection.
pub fn is_login(value: &str) -> bool {
    static LOGIN: LazyLock<Option<Regex>> =
        LazyLock::new(|| Regex::new(&format!("^(?:{LOGIN_PATTERN})$")).ok());
    LOGIN.as_ref().is_some_and(|login| login.is_match(value))
}

/// Returns whether Envoy rejects these logins on a port. HTTP/2 authenticates only requests.
pub fn rejects_logins(mesh: &Mesh, protocol: Protocol) -> bool {
    mesh.has_safe_policy_defaults() && !matches!(protocol, Protocol::Http2 | Protocol::Grpc)
}

/// Makes a client's Envoy reject the logins, before all other routes. A filter would change its
/// listeners, which closes their streams.
pub(crate) fn reject_logins(mesh: &Mesh, protocol: Protocol, config: &mut RouteConfiguration) {
    if !rejects_logins(mesh, protocol) {
        return;
    }
    let explanation = EXPLANATION.map(|(name, value)| {
        let action = HeaderAppendAction::OverwriteIfExistsOrAdd;
        header_option(Dialect::Envoy, name, value, action)
    });
    let routes = LOGIN_HEADERS.map(|name| {
        let login = Match {
            headers: vec![ValueMatch {
                name: name.to_owned(),
                match_type: ValueMatchType::RegularExpression,
                value: LOGIN_PATTERN.to_owned(),
            }],
            ..Match::default()
        };
        Route {
            name: REJECTION_NAME.to_owned(),
            r#match: Some(route_match(&login)),
            action: Some(Action::DirectResponse(DirectResponseAction {
                status: FORBIDDEN,
            })),
            response_headers_to_add: explanation.to_vec(),
            ..Default::default()
        }
    });
    for host in &mut config.virtual_hosts {
        host.routes.splice(..0, routes.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_model::policies::defaults::POLICY_DEFAULTS_LEVEL;
    use controller_model::testing::{TestLog, instance};
    use controller_model::{Command, Instance};

    #[test]
    fn only_ntlm_and_negotiate_match() {
        for login in ["NTLM TlRM", "negotiate\tYIIJ", "Basic YQ==,NTLM TlRM"] {
            assert!(is_login(login), "{login}");
        }
        for other in ["Bearer NTLM", "ntlm0123", "Basic YQ=="] {
            assert!(!is_login(other), "{other}");
        }
    }

    #[test]
    fn finalization_names_a_mesh_with_an_envoy_until_the_label_accepts_that() {
        let mut log = TestLog::at_level(POLICY_DEFAULTS_LEVEL - 1);
        let count = |log: &TestLog| login_changes(log.state.mesh(), &|_| true).len();
        for (name, mode, expected) in [("a", MeshMode::Native, 0), ("b", MeshMode::Envoy, 1)] {
            let registered = Instance {
                mesh: mode as i32,
                ..instance(name, 1)
            };
            assert!(log.run(Command::Register(registered)).into_result().is_ok());
            assert_eq!(count(&log), expected);
        }
        assert!(login_changes(log.state.mesh(), &|_| false).is_empty());

        let settings = format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, spec: {{}}, metadata: \
             {{name: default, namespace: maille-system, labels: {{{ACCEPTANCE_LABEL}: reject}}}}}}"
        );
        assert!(log.put(&settings).into_result().is_ok());
        assert_eq!(count(&log), 0);
    }

    #[test]
    fn logins_pass_over_http_2_and_until_the_upgrade_is_finalized() {
        let rejects =
            |level, protocol| rejects_logins(TestLog::at_level(level).state.mesh(), protocol);
        assert!(rejects(POLICY_DEFAULTS_LEVEL, Protocol::Detect));
        assert!(!rejects(POLICY_DEFAULTS_LEVEL, Protocol::Grpc));
        assert!(!rejects(POLICY_DEFAULTS_LEVEL - 1, Protocol::Http));
    }
}
