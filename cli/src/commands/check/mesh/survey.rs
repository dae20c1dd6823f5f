//! Collects the health of every controller, and reports which members are not covered.

use std::time::Duration;

use cli_core::cluster::Cluster;
use jiff::Timestamp;
use jiff::fmt::rfc2822;
use tonic::metadata::MetadataMap;
use xds_api::generated::maille::v1 as api;

use crate::commands::operate::status;

/// How long a controller waits for a quorum to confirm the leader. Longer than an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// One controller's response.
#[derive(Debug, Default)]
pub(super) struct ControllerHealth {
    pub(super) name: String,
    pub(super) status: api::StatusResponse,
    /// The health response, with its `status` moved out.
    pub(super) health: api::HealthResponse,
    /// Lower bound on how far the controller's clock is ahead of this machine's.
    pub(super) skew_millis: Option<i64>,
}

/// The responses of all endpoints.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) controllers: Vec<ControllerHealth>,
    /// One error for each endpoint that did not respond.
    pub(super) errors: Vec<String>,
}

impl Survey {
    pub(super) async fn collect(cluster: &Cluster) -> Survey {
        let mut survey = Survey::default();
        // A controller without a quorum must still respond within `--timeout`.
        let quorum_timeout = QUORUM_TIMEOUT.min(cluster.timeout() / 2);
        let results = cluster.call_each(async |client| {
            let sent = Timestamp::now();
            let response = status::health(client, quorum_timeout).await?;
            let skew = date(response.metadata()).map(|date| skew(date, sent, Timestamp::now()));
            Ok((response.into_inner(), skew))
        });
        for result in results.await {
            match result {
                Ok((mut health, skew_millis)) => {
                    let status = health.status.take().unwrap_or_default();
                    survey.controllers.push(ControllerHealth {
                        name: status.state.clone().unwrap_or_default().controller,
                        status,
                        health,
                        skew_millis,
                    });
                }
                Err(status) => survey.errors.push(status.message().to_owned()),
            }
        }
        survey
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.controllers.iter().any(|one| one.health.has_quorum)
    }

    /// Returns the reason why the replicated state may be stale, if any.
    pub(super) fn staleness(&self) -> Option<&'static str> {
        (!self.has_quorum()).then_some("there is no quorum, so the state may be out of date")
    }

    /// Describes the controllers that the survey does not cover, if any.
    pub(super) fn gap(&self, members: &[api::Member]) -> Option<String> {
        let is_covered = |name: &&str| self.controllers.iter().any(|one| one.name == *name);
        let names = members.iter().map(|member| match member.name.as_str() {
            "" => "a new member",
            name => name,
        });
        let missing: Vec<&str> = names.filter(|name| !is_covered(name)).collect();
        match (missing.join(", "), self.errors.is_empty()) {
            (missing, true) if missing.is_empty() => None,
            (missing, false) if missing.is_empty() => Some("an endpoint did not respond".into()),
            (missing, true) => Some(format!("the endpoints do not include {missing}")),
            (missing, false) => Some(format!("no response from {missing}")),
        }
    }
}

/// Parses the `date` header: the controller's clock, to the second.
fn date(metadata: &MetadataMap) -> Option<Timestamp> {
    let date = metadata.get("date")?.to_str().ok()?;
    rfc2822::parse(date).ok().map(|date| date.timestamp())
}

/// Returns the part of a clock difference that the duration of the call cannot explain.
fn skew(date: Timestamp, sent: Timestamp, received: Timestamp) -> i64 {
    let date = date.as_millisecond();
    let ahead = date - received.as_millisecond();
    let behind = sent.as_millisecond() - (date + 999);
    ahead.max(0) - behind.max(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_duration_of_the_call_is_not_counted_as_skew() {
        let at = |millis| Timestamp::from_millisecond(millis).expect("a time of this century");
        let check = |date, expected| {
            assert_eq!(skew(at(date), at(100_500), at(103_200)), expected, "{date}");
        };
        check(100_000, 0);
        check(103_000, 0);
        check(106_000, 2_800);
        check(97_000, -2_501);
    }
}
