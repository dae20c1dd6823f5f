//! User-facing errors: a message, a hint on what to do, and a documented exit code.

use std::fmt;

use prost::Message;
use tonic::{Code, Status};
use xds_api::generated::google::rpc;
use xds_api::generated::maille::v1 as api;

/// The exit codes of `maille`. They are a stable interface: scripts rely on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command or a check failed.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// The named object, member, token or file does not exist.
    NotFound = 3,
    /// The input was rejected. The message gives the position and the reason.
    Refused = 4,
    /// No controller could be reached, or those reached have no quorum.
    Unreachable = 5,
    /// The caller is not authenticated or not authorized.
    Denied = 6,
    /// Interrupted by a signal.
    Interrupted = 130,
}

/// The text that `maille --help` shows about exit codes.
pub const EXIT_CODES: &str = "Exit codes: 0 success; 1 the command or a check failed; 2 invalid command line; 3 not found; 4 input rejected; \
                              5 no controller reachable, or no quorum; 6 permission denied; 130 interrupted. `maille envoy run` exits with Envoy's exit code.";

/// The longest line that is quoted. A longer one, such as minified JSON, would not help the reader.
const MAX_QUOTED_BYTES: usize = 1_000;

/// A failed command: what was attempted, why it failed, what to do next.
#[derive(Debug)]
pub struct Failure {
    exit: Exit,
    message: String,
    diagnostics: Vec<Diagnostic>,
    hint: Option<String>,
    source: Option<anyhow::Error>,
    code: Option<u8>,
}

/// One validation error in an input file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// `file:line:column`, as far as known.
    pub position: String,
    /// The source line and the 1-based column, if the input is available.
    pub line: Option<(String, usize)>,
    /// The field's path, which may be empty.
    pub path: String,
    /// The error and its remedy.
    pub message: String,
}

/// The result of a command.
pub type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    /// Creates a failure. The message should start with what was attempted.
    pub fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure {
            exit,
            message: message.into(),
            diagnostics: Vec::new(),
            hint: None,
            source: None,
            code: None,
        }
    }

    /// Creates a failure with exit code 1.
    pub fn failed(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Failed, message)
    }

    /// Adds a hint on what the user can do. It is printed last.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        self.hint = Some(hint.into());
        self
    }

    /// Adds a hint only if the failure is of kind `exit`.
    #[must_use]
    pub fn hint_if(self, exit: Exit, hint: impl Into<String>) -> Failure {
        if self.exit == exit {
            self.hint(hint)
        } else {
            self
        }
    }

    /// Adds the cause.
    #[must_use]
    pub fn caused_by(mut self, source: impl Into<anyhow::Error>) -> Failure {
        self.source = Some(source.into());
        self
    }

    /// Adds validation errors in input files.
    #[must_use]
    pub fn with_diagnostics(mut self, diagnostics: Vec<Diagnostic>) -> Failure {
        self.diagnostics = diagnostics;
        self
    }

    /// Overrides the exit code with that of a child process.
    #[must_use]
    pub fn with_code(mut self, code: u8) -> Failure {
        self.code = Some(code);
        self
    }

    /// Returns the kind of failure.
    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// Returns whether the cause has the type `E`.
    pub fn is_caused_by<E: std::error::Error + Send + Sync + 'static>(&self) -> bool {
        self.source.as_ref().is_some_and(anyhow::Error::is::<E>)
    }

    /// Returns the process exit code.
    pub fn code(&self) -> u8 {
        self.code.unwrap_or(self.exit as u8)
    }

    /// Converts a gRPC error. `context` names the operation.
    pub fn from_status(context: &str, status: &Status) -> Failure {
        Failure::from_input_status(context, status, &[])
    }

    /// Converts the gRPC error of a request with `documents`, and quotes the lines that it names.
    pub fn from_input_status(
        context: &str,
        status: &Status,
        documents: &[api::Document],
    ) -> Failure {
        let (exit, hint) = classify(status.code());
        let diagnostics = problems(status)
            .into_iter()
            .map(|problem| Diagnostic::from_problem(problem, documents))
            .collect::<Vec<_>>();
        let failure = Failure::new(exit, format!("{context}: {}", status.message()));
        let failure = match hint {
            Some(hint) if diagnostics.is_empty() => failure.hint(hint),
            _ => failure,
        };
        failure.with_diagnostics(diagnostics)
    }
}

/// Converts the error of a result to a [`Failure`]. The message names what was attempted.
pub trait FailureContext<T, E> {
    /// Fails with exit code 1, and with the error as the cause.
    fn context(self, message: impl Into<String>) -> Outcome<T>
    where
        E: Into<anyhow::Error>;

    /// Fails with the exit code and the hint of a gRPC status.
    fn rpc_context(self, message: &str) -> Outcome<T>
    where
        E: Into<Status>;
}

impl<T, E> FailureContext<T, E> for Result<T, E> {
    fn context(self, message: impl Into<String>) -> Outcome<T>
    where
        E: Into<anyhow::Error>,
    {
        self.map_err(|source| Failure::failed(message).caused_by(source))
    }

    fn rpc_context(self, message: &str) -> Outcome<T>
    where
        E: Into<Status>,
    {
        self.map_err(|status| Failure::from_status(message, &status.into()))
    }
}

/// Maps a gRPC status code to an exit code and a hint. This is the only such mapping.
fn classify(code: Code) -> (Exit, Option<&'static str>) {
    match code {
        // The messages of these codes already include a remedy, or the limit that was reached.
        Code::NotFound => (Exit::NotFound, None),
        Code::InvalidArgument
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::AlreadyExists
        | Code::OutOfRange => (Exit::Refused, None),
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted => (
            Exit::Unreachable,
            Some(
                "`maille status` shows which controllers are reachable and which is the leader; a quorum of voters must be running",
            ),
        ),
        Code::PermissionDenied | Code::Unauthenticated => (
            Exit::Denied,
            Some(
                "use --admin to select another certificate, or --context to select another Kubernetes user",
            ),
        ),
        Code::Unimplemented => (
            Exit::Failed,
            Some("`maille version` shows the versions of the CLI and the controllers"),
        ),
        _ => (Exit::Failed, Some("see the controller's log for details")),
    }
}

fn problems(status: &Status) -> Vec<api::Problem> {
    let Ok(details) = rpc::Status::decode(status.details()) else {
        return Vec::new();
    };
    details
        .details
        .iter()
        .filter(|any| any.type_url.ends_with("maille.v1.Problems"))
        .filter_map(|any| api::Problems::decode(any.value.clone()).ok())
        .flat_map(|list| list.problems)
        .collect()
}

impl Diagnostic {
    fn from_problem(problem: api::Problem, documents: &[api::Document]) -> Diagnostic {
        let line = documents
            .iter()
            .find(|document| document.file == problem.file)
            .filter(|document| problem.line > 0 && !may_have_private_key(&document.text))
            .and_then(|document| document.text.lines().nth(problem.line as usize - 1))
            // Do not print a join token: a sidecar's config may have been applied by mistake.
            .filter(|text| text.len() <= MAX_QUOTED_BYTES && !text.contains("joinToken"))
            .map(|text| {
                // Clamp to the end of the line: a formatter panics at a width above 65,535.
                let column = (problem.column as usize).min(text.len() + 1);
                (text.to_string(), column)
            });
        Diagnostic {
            position: position(&problem),
            line,
            path: problem.path,
            message: problem.message,
        }
    }
}

/// Returns whether a file may hold a private key, in PEM or in a Secret. A key can span many lines,
/// so no line of such a file is quoted.
fn may_have_private_key(text: &str) -> bool {
    text.contains("PRIVATE KEY") || text.contains("tls.key")
}

fn position(problem: &api::Problem) -> String {
    match (problem.line, problem.column) {
        (0, _) => problem.file.clone(),
        (line, 0) => format!("{}:{line}", problem.file),
        (line, column) => format!("{}:{line}:{column}", problem.file),
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.position)?;
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        write!(f, "{}", self.message)?;
        if let Some((text, column)) = &self.line {
            write!(f, "\n  | {text}")?;
            if *column > 0 {
                write!(f, "\n  | {:>width$}", "^", width = *column)?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.message)?;
        for cause in self.source.iter().flat_map(|source| source.chain()) {
            write!(f, ": {cause}")?;
        }
        for place in &self.diagnostics {
            write!(f, "\n{place}")?;
        }
        if let Some(hint) = &self.hint {
            write!(f, "\n{hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use xds_api::generated::google::protobuf;

    use super::*;

    fn invalid_argument(problems: Vec<api::Problem>) -> Status {
        let value = api::Problems { problems }.encode_to_vec();
        let details = vec![protobuf::Any {
            type_url: "type.googleapis.com/maille.v1.Problems".into(),
            value: value.into(),
        }];
        let body = rpc::Status {
            code: 3,
            message: "1 problem".into(),
            details,
        }
        .encode_to_vec();
        Status::with_details(Code::InvalidArgument, "1 problem", body.into())
    }

    #[test]
    fn diagnostic_quotes_the_line_and_marks_the_column() {
        let text = "kind: Service\nspec:\n  portz: []\n";
        let documents = [api::Document {
            file: "a.yaml".into(),
            text: text.into(),
        }];
        let problem = api::Problem {
            file: "a.yaml".into(),
            line: 3,
            column: 3,
            path: "spec.portz".into(),
            message: "unknown field; did you mean `ports`?".into(),
        };
        let failure =
            Failure::from_input_status("apply", &invalid_argument(vec![problem]), &documents);
        assert_eq!(failure.exit(), Exit::Refused);
        assert_eq!(
            failure.to_string(),
            "apply: 1 problem\na.yaml:3:3: spec.portz: unknown field; did you mean `ports`?\n  |   portz: []\n  |   ^"
        );
    }

    #[test]
    fn a_file_with_a_private_key_is_not_quoted() {
        for text in [
            "data:\n  tls.key: c2VjcmV0",
            "-----BEGIN PRIVATE KEY-----\nc2VjcmV0",
        ] {
            let documents = [api::Document {
                file: "a.yaml".into(),
                text: text.into(),
            }];
            let problem = api::Problem {
                file: "a.yaml".into(),
                line: 2,
                message: "invalid".into(),
                ..api::Problem::default()
            };
            let diagnostic = Diagnostic::from_problem(problem, &documents);
            assert_eq!(diagnostic.to_string(), "a.yaml:2: invalid");
        }
    }

    #[test]
    fn position_outside_the_file_is_not_quoted() {
        let documents = [api::Document {
            file: "a.yaml".into(),
            text: "kind: x\n".into(),
        }];
        let problem = api::Problem {
            file: "a.yaml".into(),
            line: 99,
            column: 1,
            path: String::new(),
            message: "ended early".into(),
        };
        let failure =
            Failure::from_input_status("apply", &invalid_argument(vec![problem]), &documents);
        assert_eq!(
            failure.to_string(),
            "apply: 1 problem\na.yaml:99:1: ended early"
        );
    }

    #[test]
    fn large_column_is_clamped_and_long_line_is_not_quoted() {
        let check = |text: String, excerpt: &str| {
            let documents = [api::Document {
                file: "a.json".into(),
                text,
            }];
            let problem = api::Problem {
                file: "a.json".into(),
                line: 1,
                column: 69_999,
                path: String::new(),
                message: "ended early".into(),
            };
            let failure =
                Failure::from_input_status("apply", &invalid_argument(vec![problem]), &documents);
            assert_eq!(
                failure.to_string(),
                format!("apply: 1 problem\na.json:1:69999: ended early{excerpt}")
            );
        };
        check("x".repeat(70_000), "");
        check("{}".into(), "\n  | {}\n  |   ^");
    }

    #[test]
    fn unimplemented_rpc_suggests_comparing_versions() {
        let failure = Failure::from_status("x", &Status::unimplemented("y"));
        assert!(failure.to_string().contains("`maille version`"));
    }

    #[test]
    fn self_explanatory_statuses_get_no_hint() {
        let check = |status: Status| {
            let failure = Failure::from_status("x", &status);
            assert_eq!(failure.to_string(), format!("x: {}", status.message()));
        };
        check(Status::not_found(
            "there is no token t1; list tokens with `maille token list`",
        ));
        check(Status::resource_exhausted(
            "one write can change at most 10000 objects, found 10001; apply them in batches",
        ));
    }

    #[test]
    fn conditional_hint_applies_only_to_its_exit_code() {
        let failure = |exit| Failure::new(exit, "x").hint_if(Exit::NotFound, "look there");
        assert_eq!(failure(Exit::NotFound).to_string(), "x\nlook there");
        assert_eq!(failure(Exit::Denied).to_string(), "x");
    }

    #[test]
    fn every_status_has_an_exit_code() {
        let check = |code: Code, exit: Exit| {
            assert_eq!(
                Failure::from_status("x", &Status::new(code, "y")).exit(),
                exit,
                "{code:?}"
            );
        };
        check(Code::NotFound, Exit::NotFound);
        check(Code::InvalidArgument, Exit::Refused);
        check(Code::FailedPrecondition, Exit::Refused);
        check(Code::ResourceExhausted, Exit::Refused);
        check(Code::Unavailable, Exit::Unreachable);
        check(Code::DeadlineExceeded, Exit::Unreachable);
        check(Code::PermissionDenied, Exit::Denied);
        check(Code::Unauthenticated, Exit::Denied);
        check(Code::Internal, Exit::Failed);
    }
}
