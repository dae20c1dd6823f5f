//! The failures of an attempt to get a certificate, by their effect on the next attempt.

use instant_acme::{Error, Problem};

/// The prefix of the error types of RFC 8555 §6.7.
const ERROR_NAMESPACE: &str = "urn:ietf:params:acme:error:";

/// A failed attempt. The text has the cause and, if there is one, the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AttemptError {
    /// The gateways cannot answer a challenge yet. The server has not been asked to validate one.
    #[error("{0}")]
    Waiting(String),
    /// The server or the cluster was unavailable. The order can be resumed.
    #[error("{0}")]
    Interrupted(String),
    /// The server does not know a URL that it has sent. A replica that lags responds so too.
    #[error("{0}")]
    Missing(String),
    /// The server has rejected several nonces in a row (RFC 8555 §6.5).
    #[error("the ACME server rejects its own nonces")]
    BadNonce,
    /// A rate limit of the server. The order can be resumed.
    #[error("{0}")]
    RateLimited(String),
    /// The server has rejected the account, the hostname or the challenge. The order is lost.
    #[error("{0}")]
    Rejected(String),
}

impl AttemptError {
    /// Wraps a failure of the controller itself.
    pub(super) fn internal(error: impl ToString) -> Self {
        Self::Interrupted(error.to_string())
    }
}

/// Returns the type of an ACME error, without the namespace.
pub(super) fn problem_type(problem: &Problem) -> Option<&str> {
    problem.r#type.as_deref()?.strip_prefix(ERROR_NAMESPACE)
}

/// Describes an error. Users choose the URL, so only an ACME server's response is quoted.
pub(super) fn describe(problem: &Problem) -> String {
    let Some(kind) = problem_type(problem) else {
        // ZeroSSL reports a failed validation as `"error": {}`.
        return "the ACME server reports a failure without a reason".to_owned();
    };
    let causes = problem.subproblems.iter().map(|it| &it.detail);
    let details = [&problem.detail].into_iter().chain(causes).flatten();
    let details: Vec<&str> = details.map(String::as_str).collect();
    format!("the ACME server reports `{kind}`: {}", details.join(": "))
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) => match problem_type(&problem) {
                Some("badNonce") => Self::BadNonce,
                Some("rateLimited") => Self::RateLimited(describe(&problem)),
                Some("serverInternal") | None => Self::Interrupted(describe(&problem)),
                Some(_) if problem.status.is_some_and(|status| status >= 500) => {
                    Self::Interrupted(describe(&problem))
                }
                Some("malformed") if problem.status == Some(404) => Self::Missing(describe(&problem)),
                Some("externalAccountRequired") => Self::Rejected(
                    "the ACME server requires external account binding, so set `acme.externalAccount`".to_owned(),
                ),
                Some(_) => Self::Rejected(describe(&problem)),
            },
            // The parser's message can quote the response.
            Error::Json(_) => Self::Interrupted(
                "the server's response is not an ACME message; check `acme.directory`".to_owned(),
            ),
            other => Self::internal(other),
        }
    }
}
