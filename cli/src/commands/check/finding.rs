//! The result of one check.

use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::MalformedObject;
use cli_core::printer::truncated_list;
use tonic::{Code, Status};

use super::{CheckId, Scope};

/// The number of objects named in one finding. The rest are only counted.
const MAX_NAMES: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Ok,
    /// Something may be wrong, but the command succeeds.
    Warning,
    /// The check could not be evaluated. The command succeeds unless another check fails.
    Unknown,
    /// A query that the check needs has failed, and so does the command.
    QueryFailed,
    Failed,
}

#[derive(Debug)]
pub(super) struct Finding {
    pub(super) id: CheckId,
    pub(super) verdict: Verdict,
    pub(super) detail: String,
}

impl Finding {
    pub(super) fn new(id: CheckId, passed: bool, good: String, bad: String) -> Finding {
        let (verdict, detail) = if passed {
            (Verdict::Ok, good)
        } else {
            (Verdict::Failed, bad)
        };
        Finding {
            id,
            verdict,
            detail,
        }
    }

    pub(super) fn failed(id: CheckId, detail: String) -> Finding {
        Finding::new(id, false, String::new(), detail)
    }

    pub(super) fn unknown(id: CheckId, reason: &str) -> Finding {
        Finding {
            id,
            verdict: Verdict::Unknown,
            detail: format!("not evaluated: {reason}"),
        }
    }

    /// Fails unless `offenders` is empty, and names the first few objects.
    pub(super) fn from_offenders(
        id: CheckId,
        offenders: &[String],
        good: &str,
        remedy: &str,
    ) -> Finding {
        let bad = format!("{}: {remedy}", list_names(offenders));
        Finding::new(id, offenders.is_empty(), good.to_owned(), bad)
    }

    /// Unwraps the result of a check that queries Kubernetes.
    pub(super) fn from_result(id: CheckId, result: Outcome<Finding>) -> Finding {
        result.unwrap_or_else(|failure| Finding::from_failure(id, &failure))
    }

    /// Reports a failed query. A missing permission or an object that cannot be parsed is no
    /// fault of the mesh; any other error is.
    pub(super) fn from_failure(id: CheckId, failure: &Failure) -> Finding {
        let is_unknown =
            failure.exit() == Exit::Denied || failure.is_caused_by::<MalformedObject>();
        Finding::unknown(id, &one_line(failure)).failing_if(!is_unknown)
    }

    /// Reports a failed call to a controller.
    pub(super) fn from_status(id: CheckId, status: &Status) -> Finding {
        Finding::unknown(id, status.message()).failing_if(status.code() != Code::PermissionDenied)
    }

    /// Turns a failure into a warning.
    pub(super) fn or_warning(mut self) -> Finding {
        if self.is_failed() {
            self.verdict = Verdict::Warning;
        }
        self
    }

    /// Downgrades an `ok` that rests on incomplete data. `gap` describes the missing data, if any.
    pub(super) fn unknown_if(self, gap: Option<&str>) -> Finding {
        match gap {
            Some(reason) if self.verdict == Verdict::Ok => Finding::unknown(self.id, reason),
            _ => self,
        }
    }

    pub(super) fn is_failed(&self) -> bool {
        matches!(self.verdict, Verdict::QueryFailed | Verdict::Failed)
    }

    pub(super) fn is_evaluated(&self) -> bool {
        !matches!(self.verdict, Verdict::Unknown | Verdict::QueryFailed)
    }

    pub(super) fn passed(&self) -> bool {
        matches!(self.verdict, Verdict::Ok | Verdict::Warning)
    }

    fn failing_if(mut self, fails: bool) -> Finding {
        if fails {
            self.verdict = Verdict::QueryFailed;
        }
        self
    }
}

/// Adds an `unknown` for each check of `scope` that has no finding.
pub(super) fn add_unknown(findings: &mut Vec<Finding>, scope: Scope, reason: &str) {
    for id in scope.checks() {
        if !findings.iter().any(|finding| finding.id == id) {
            findings.push(Finding::unknown(id, reason));
        }
    }
}

/// Formats a failure for a table cell.
pub(super) fn one_line(failure: &Failure) -> String {
    failure.to_string().replace('\n', "; ")
}

/// Lists the first few names.
pub(super) fn list_names(names: &[String]) -> String {
    list_first(names, names.len())
}

/// Lists the first few of `total` names.
pub(super) fn list_first(names: &[String], total: usize) -> String {
    truncated_list(names, total, MAX_NAMES)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Finding {
        pub(in crate::commands::check) fn is_warning(&self) -> bool {
            self.verdict == Verdict::Warning
        }
    }

    const ID: CheckId = CheckId::PodsInjected;

    #[test]
    fn a_failed_query_never_passes() {
        let for_exit = |exit: Exit| {
            let failure = Failure::new(exit, "cannot list pods").hint("ask for access");
            Finding::from_result(ID, Err(failure))
        };
        let denied = for_exit(Exit::Denied);
        assert_eq!(denied.verdict, Verdict::Unknown);
        let expected = "not evaluated: cannot list pods; ask for access";
        assert_eq!(denied.detail, expected);
        assert_eq!(for_exit(Exit::Unreachable).verdict, Verdict::QueryFailed);
        for (code, expected) in [
            (Code::Unimplemented, Verdict::QueryFailed),
            (Code::PermissionDenied, Verdict::Unknown),
            (Code::Unavailable, Verdict::QueryFailed),
        ] {
            let finding = Finding::from_status(ID, &Status::new(code, ""));
            assert_eq!(finding.verdict, expected, "{code}");
        }
    }

    #[test]
    fn a_malformed_object_makes_a_check_unknown() {
        let error = serde_json::from_str::<bool>("1").expect_err("a number is no boolean");
        let failure = Failure::failed("cannot parse").caused_by(MalformedObject::from(error));
        assert_eq!(
            Finding::from_failure(ID, &failure).verdict,
            Verdict::Unknown
        );
    }

    #[test]
    fn incomplete_data_downgrades_an_ok_but_not_a_failure() {
        let verdict = |passed: bool, gap: Option<&str>| {
            let finding = Finding::new(ID, passed, String::new(), String::new());
            finding.unknown_if(gap).verdict
        };
        assert_eq!(verdict(true, None), Verdict::Ok);
        assert_eq!(verdict(true, Some("c2 is down")), Verdict::Unknown);
        assert_eq!(verdict(false, Some("c2 is down")), Verdict::Failed);
    }
}
