//! `maille peering`: pairs this mesh with others, and lists and removes its Peerings.

use std::io::Read;
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::printer::{Format, Printer, Rows, eprint, format_time};
use cli_core::util::retry::poll_until;
use serde::Serialize;
use serde_json::Value;
use xds_api::maille::v1 as api;

use crate::args::peering::{OwnAddresses, Peering, PeeringAction, PeeringOptions};
use crate::commands::objects::get::table;
use crate::objects::results;

const KIND: &str = "Peering";
/// Enough for the first attempts of both leaders, and for their proxies to ACK the new roots.
const LINK_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Twice the size of the largest invitation.
const MAX_INPUT_BYTES: u64 = 128 << 10;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CreatedInvitation {
    id: String,
    invitation: String,
    expires_at: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CreatedPeering {
    name: String,
    trust_domain: String,
    index: u64,
}

pub(in crate::commands) async fn run(
    args: &Peering,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    match &args.action {
        PeeringAction::Invite { options, lifetime } => {
            invite(options, *lifetime, cluster, printer).await
        }
        PeeringAction::Accept {
            invitation,
            options,
        } => accept(invitation, options, cluster, printer).await,
        PeeringAction::Manifest(addresses) => manifest(addresses, cluster, printer).await,
        PeeringAction::List => list(cluster, printer).await,
        PeeringAction::Remove { name } => remove(name, cluster, printer).await,
    }
}

fn address_options(addresses: &OwnAddresses) -> api::PeeringOptions {
    api::PeeringOptions {
        controllers: addresses.at.clone(),
        gateways: addresses.gateway.clone(),
        ..Default::default()
    }
}

fn to_options(options: &PeeringOptions) -> api::PeeringOptions {
    api::PeeringOptions {
        name: options.name.clone().unwrap_or_default(),
        export_namespaces: options.export_namespace.clone(),
        import_namespaces: options.import_namespace.clone(),
        ..address_options(&options.addresses)
    }
}

async fn invite(
    options: &PeeringOptions,
    lifetime: u32,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let request = api::InvitePeeringRequest {
        options: Some(to_options(options)),
        lifetime_seconds: lifetime,
        is_declarative: false,
    };
    let call = async |mut client: Client| client.invite_peering(request.clone()).await;
    let response = cluster.request("cannot create an invitation", call).await?;
    warn_about_effects(&response);
    let created = CreatedInvitation {
        id: response.id,
        invitation: response.invitation,
        expires_at: format_time(response.expires_at),
    };
    if !printer.is_structured() {
        eprint(&format!(
            "invitation {}: lets one mesh peer with this one, expires at {}; pass it to `maille peering accept` there",
            created.id, created.expires_at
        ));
    }
    printer.text(&created, || format!("{}\n", created.invitation))
}

/// Warns about the Services and the applications that a peering affects as soon as it exists.
fn warn_about_effects(response: &api::InvitePeeringResponse) {
    let warning = &response.export_warning;
    if !warning.is_empty() {
        results::warn(&[format!("{warning}; --export-namespace limits that")]);
    }
    if !response.bundle_warning.is_empty() {
        results::warn(std::slice::from_ref(&response.bundle_warning));
    }
}

/// Describes this mesh's side of a peering, and creates nothing.
async fn describe(
    options: api::PeeringOptions,
    cluster: &Cluster,
) -> Outcome<api::InvitePeeringResponse> {
    let request = api::InvitePeeringRequest {
        options: Some(options),
        lifetime_seconds: 0,
        is_declarative: true,
    };
    let call = async |mut client: Client| client.invite_peering(request.clone()).await;
    cluster.request("cannot describe this mesh", call).await
}

async fn manifest(addresses: &OwnAddresses, cluster: &Cluster, printer: Printer) -> Outcome {
    let response = describe(address_options(addresses), cluster).await?;
    let printer = if printer.is_structured() {
        printer
    } else {
        Printer::new(Format::Yaml)
    };
    printer.result(&parse(&response.manifest)?, Rows::default)
}

async fn accept(
    invitation: &str,
    options: &PeeringOptions,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let request = api::AcceptPeeringRequest {
        invitation: read_invitation(invitation)?,
        options: Some(to_options(options)),
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    warn_about_effects(&describe(to_options(options), cluster).await?);
    let call = async |mut client: Client| client.accept_peering(request.clone()).await;
    let response = cluster
        .request("cannot accept the invitation", call)
        .await?;
    await_link(&response.name, cluster).await?;
    let created = CreatedPeering {
        name: response.name,
        trust_domain: response.trust_domain,
        index: response.index,
    };
    printer.text(&created, || {
        let domain = &created.trust_domain;
        format!("peered with {domain}; a ServiceExport in either mesh now shares a Service\n")
    })
}

fn read_invitation(argument: &str) -> Outcome<String> {
    if argument != "-" {
        return Ok(argument.to_owned());
    }
    let input = std::io::stdin().take(MAX_INPUT_BYTES);
    xds_api::text::read_from(input).context("cannot read the invitation")
}

/// Waits until a new Peering works in both directions, and fails with the reason if it does not.
async fn await_link(name: &str, cluster: &Cluster) -> Outcome {
    let probe = async || -> Outcome<Value> {
        let objects = get(name, cluster).await?;
        let peering = objects.first().map(|it| parse(&it.json)).transpose()?;
        Ok(peering.unwrap_or_default()["status"].take())
    };
    let is_pending = |status: &Value| status["link"] != "down" && problem(status).is_some();
    let is_decided = |status: &Outcome<Value>| !status.as_ref().is_ok_and(is_pending);
    let status = poll_until(LINK_TIMEOUT, POLL_INTERVAL, probe, is_decided).await?;
    problem(&status).map_or(Ok(()), |reason| {
        let failure = Failure::failed(format!("the Peering `{name}` was created, but {reason}"));
        Err(failure.hint("the controllers keep trying; `maille check` shows their progress"))
    })
}

/// Returns the message of the first condition that is not met.
fn problem(status: &Value) -> Option<&str> {
    let mut conditions = status["conditions"].as_array()?.iter();
    conditions.find(|it| it["status"] == "False")?["message"].as_str()
}

async fn get(name: &str, cluster: &Cluster) -> Outcome<Vec<api::Object>> {
    let request = api::GetRequest {
        kind: KIND.to_owned(),
        name: name.to_owned(),
        ..Default::default()
    };
    let call = async |mut client: Client| client.get(request.clone()).await;
    let response = cluster.request("cannot read the Peerings", call).await?;
    Ok(response.objects)
}

async fn list(cluster: &Cluster, printer: Printer) -> Outcome {
    let objects = get("", cluster).await?;
    if printer.is_structured() {
        let items: Outcome<Vec<Value>> = objects.iter().map(|it| parse(&it.json)).collect();
        return printer.result(&items?, Rows::default);
    }
    if objects.is_empty() {
        eprint("no Peerings; `maille peering invite` starts one");
    }
    table::print(&objects, cluster, printer).await
}

async fn remove(name: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::DeleteRequest {
        kind: KIND.to_owned(),
        name: name.to_owned(),
        client: cluster.client_id().to_string(),
        sequence: 1,
        ..Default::default()
    };
    let call = async |mut client: Client| client.delete(request.clone()).await;
    let response = cluster.request("cannot remove the Peering", call).await?;
    if !printer.is_structured() {
        eprint("the other mesh keeps its Peering for this one; remove that too");
        eprint(
            "the same manifest would resume with the roots that the other mesh last sent; to discard those, pair with an invitation",
        );
    }
    results::print(
        printer,
        response.index,
        response.results,
        response.warnings,
        false,
    )
}

fn parse(json: &str) -> Outcome<Value> {
    serde_json::from_str(json).context("the controller returned invalid JSON")
}
