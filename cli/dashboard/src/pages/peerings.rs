//! The table of peered meshes, with the state and the age of each link.

use cli_core::cluster::Client;
use cli_core::printer::one_line;
use jiff::Timestamp;
use maud::{Html, html};
use serde_json::Value;
use tonic::Status;
use xds_api::maille::v1 as api;

use crate::health::Health;
use crate::source::Source;
use crate::widgets;

pub(super) async fn fetch(source: &Source) -> Result<Vec<Value>, Status> {
    let request = api::GetRequest {
        kind: "Peering".to_owned(),
        // Any other read would wait for a quorum, whose loss this page must show.
        consistency: api::Consistency::Stale.into(),
        ..Default::default()
    };
    let get = async |mut client: Client| client.get(request.clone()).await;
    let objects = source.cluster().call(get).await?.into_inner().objects;
    let parsed = objects.iter().map(|it| serde_json::from_str(&it.json));
    let parsed: Result<_, _> = parsed.collect();
    parsed.map_err(|error| Status::internal(format!("the controller sent invalid JSON: {error}")))
}

/// Renders nothing for a mesh without Peerings.
pub(super) fn table(peerings: &[Value]) -> Html {
    let headings = [
        "Trust domain",
        "Link",
        "For",
        "#Exports",
        "#Imports",
        "Problem",
    ];
    html! {
        @if !peerings.is_empty() {
            (widgets::table("Peered meshes", headings, peerings.iter().map(row), ""))
        }
    }
}

fn row(peering: &Value) -> Html {
    let text = |value: &Value| one_line(value.as_str().unwrap_or_default()).to_string();
    let status = &peering["status"];
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let mut problems = conditions.map(|it| text(&it["message"]));
    let problem = problems.find(|it| !it.is_empty()).unwrap_or_default();
    let link = text(&status["link"]);
    let health = match link.as_str() {
        "down" => Health::Failing,
        _ if problem.is_empty() => Health::Healthy,
        _ => Health::Degraded,
    };
    let since = text(&status["since"]).parse::<Timestamp>().ok();
    let age = since.map(|since| Timestamp::now().as_second() - since.as_second());
    html! {
        td { (text(&peering["spec"]["trustDomain"])) }
        td { (health.badge(&link)) }
        td .muted { (age.map(widgets::duration).unwrap_or_default()) }
        td .number { (status["exports"]) }
        td .number { (status["imports"]) }
        td .request { (problem) }
    }
}
