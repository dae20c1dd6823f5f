//! Reports validation errors in a gRPC status: their number, and as many as fit in its headers.

use prost::{Message, Name as _};
use tonic::{Code, Status};
use xds_api::generated::google::{protobuf::Any, rpc};
use xds_api::generated::maille::v1 as api;

use controller_core::util::status_size::{MAX_DETAILS_BYTES, shorten_message};
use controller_model::manifest::{MAX_PROBLEMS, ManifestProblem};

/// Room in the details for the type URL, the tags and lengths, and the number of listed errors.
const FRAMING_BYTES: usize = 128;

/// Returns INVALID_ARGUMENT, with the first errors as `maille.v1.Problems` in its details.
pub(super) fn validation_status(problems: Vec<ManifestProblem>) -> Status {
    let summary = match problems.len() {
        // The parser stops there.
        count @ MAX_PROBLEMS.. => format!("at least {count} validation errors"),
        count => format!("{count} validation errors"),
    };
    status_with_summary(&summary, problems)
}

/// Like [`validation_status`]. `summary` says how many errors there are.
pub(super) fn status_with_summary(summary: &str, mut problems: Vec<ManifestProblem>) -> Status {
    problems.sort();
    let mut message = shorten_message(&match problems.as_slice() {
        [only] => only.to_string(),
        [first, ..] => format!("{summary}; the first: {first}"),
        [] => "nothing was written".to_owned(),
    });

    // The details repeat the message.
    let mut size = message.len() + FRAMING_BYTES;
    let mut listed = Vec::new();
    for problem in problems.iter().map(to_proto) {
        size += prost::encoding::message::encoded_len(1, &problem);
        if size > MAX_DETAILS_BYTES {
            break;
        }
        listed.push(problem);
    }
    if listed.len() > 1 && listed.len() < problems.len() {
        message = format!("{summary}; the first {} follow", listed.len());
    }

    let details = Any {
        type_url: api::Problems::type_url(),
        value: api::Problems { problems: listed }.encode_to_vec().into(),
    };
    let status = rpc::Status {
        code: Code::InvalidArgument as i32,
        message: message.clone(),
        details: vec![details],
    };
    Status::with_details(
        Code::InvalidArgument,
        message,
        status.encode_to_vec().into(),
    )
}

fn to_proto(problem: &ManifestProblem) -> api::Problem {
    api::Problem {
        file: problem.file.clone(),
        line: problem.position.line,
        column: problem.position.column,
        path: problem.path.clone(),
        message: problem.message.clone(),
    }
}
