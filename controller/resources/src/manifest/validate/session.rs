//! Cross-field validation of the `sessionPersistence` of a route's rules.

use super::ObjectValidator;
use crate::kinds::route::http::session::{SessionPersistence, SessionType};

/// Gateway API's limit on the length of `sessionName`.
const MAX_NAME_LENGTH: usize = 128;
/// Headers that cannot carry a session token, because HTTP needs them or proxies remove them.
const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "cookie",
    "host",
    "keep-alive",
    "set-cookie",
    "te",
    "transfer-encoding",
    "upgrade",
];
const RESERVED_PREFIXES: [&str; 3] = ["content-", "grpc-", "maille-"];

/// Checks the field of every rule, in the order of the rules.
pub(super) fn check_sessions<'a>(
    rules: impl Iterator<Item = &'a Option<SessionPersistence>>,
    validator: &mut ObjectValidator<'_>,
) {
    let mut names = Vec::new();
    for (index, session) in rules.enumerate() {
        let Some(session) = session else { continue };
        let at = format!("spec.rules[{index}].sessionPersistence");
        check_single_session(session, &at, validator);
        let name = session.session_name.as_ref();
        names.extend(name.map(|it| (format!("{at}.sessionName"), it.to_ascii_lowercase())));
    }
    validator.reject_duplicates(names, "session name");
}

pub(super) fn check_single_session(
    session: &SessionPersistence,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    check_session(session, at, validator);
    if let Some(name) = &session.session_name {
        let at = format!("{at}.sessionName");
        check_name(
            &name.to_ascii_lowercase(),
            session.session_type,
            &at,
            validator,
        );
    }
}

fn check_session(session: &SessionPersistence, at: &str, validator: &mut ObjectValidator<'_>) {
    if session.session_type == SessionType::Header && session.cookie_config.is_some() {
        let message = "`cookieConfig` requires `type: Cookie`; change `type`, or remove it";
        validator.error(format!("{at}.cookieConfig"), message);
    }
    match session.absolute_timeout {
        None if session.is_permanent() => {
            validator.error(
                at,
                "a Permanent cookie needs a lifetime; set `absoluteTimeout`",
            );
        }
        // `Max-Age` counts whole seconds.
        Some(timeout) if timeout.as_millis() < 1_000 => {
            let message = "the timeout must be at least 1s; remove the field for no limit";
            validator.error(format!("{at}.absoluteTimeout"), message);
        }
        _ => {}
    }
}

fn check_name(name: &str, carrier: SessionType, at: &str, validator: &mut ObjectValidator<'_>) {
    if name.len() > MAX_NAME_LENGTH {
        let message = format!("the name is too long; use at most {MAX_NAME_LENGTH} characters");
        validator.error(at, message);
    }
    let is_reserved = RESERVED_HEADERS.contains(&name)
        || RESERVED_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix));
    if carrier == SessionType::Header && is_reserved {
        let message = format!("the header `{name}` is reserved; use a name such as `x-session`");
        validator.error(at, message);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn contradictory_settings_are_rejected() {
        let check = |sessions: &[&str], expected: Option<&str>| {
            let rule = |session: &&str| {
                format!(
                    "{{sessionPersistence: {{{session}}}, backendRefs: [{{name: a, port: 80}}]}}"
                )
            };
            let rules = sessions.iter().map(rule).collect::<Vec<_>>().join(", ");
            for kind in ["HTTPRoute", "GRPCRoute"] {
                let text = format!(
                    "apiVersion: gateway.networking.k8s.io/v1\nkind: {kind}\nmetadata: {{name: r}}\nspec: {{parentRefs: [{{kind: Service, name: a}}], rules: [{rules}]}}\n"
                );
                let problems = crate::manifest::read([("r.yaml", text.as_str())]).problems;
                let found = format!("{problems:?}");
                let is_expected = expected.map_or(problems.is_empty(), |part| found.contains(part));
                assert!(is_expected, "{kind} {rules}: {found}");
            }
        };
        check(
            &["", "", "type: Header, sessionName: a, absoluteTimeout: 1h"],
            None,
        );
        check(
            &["sessionName: a", "sessionName: A"],
            Some("duplicate session name"),
        );
        check(
            &["cookieConfig: {lifetimeType: Permanent}"],
            Some("needs a lifetime"),
        );
        check(
            &["type: Header, cookieConfig: {}"],
            Some("requires `type: Cookie`"),
        );
        check(&["type: Header, sessionName: Host"], Some("is reserved"));
        check(&["absoluteTimeout: 0s"], Some("at least 1s"));
    }
}
