//! `maille members`: lists and removes Raft members, and transfers leadership.

use cli_core::cluster::{Client, Cluster, is_connection_lost};
use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::printer::{Printer, Rows, yes_no};
use serde::Serialize;
use tonic::{Code, Status};
use xds_api::generated::maille::v1 as api;

use crate::args::operate::{Members, MembersAction};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberView {
    id: u64,
    name: String,
    role: &'static str,
    reachable: bool,
    lag: u64,
    peer_address: String,
    xds_address: String,
    admin_address: String,
    version: String,
    min_level: u32,
    max_level: u32,
}

#[derive(Serialize)]
struct RemoveOutput {
    removed: u64,
}

#[derive(Serialize)]
struct TransferOutput {
    leader: String,
}

pub(in crate::commands) async fn run(
    args: &Members,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    match args.action.as_ref().unwrap_or(&MembersAction::List) {
        MembersAction::List => list(cluster, printer).await,
        MembersAction::Remove { member } => remove(member, cluster, printer).await,
        MembersAction::Transfer { member } => transfer(member, cluster, printer).await,
    }
}

async fn list(cluster: &Cluster, printer: Printer) -> Outcome {
    let response = cluster.members().await;
    let response = response.rpc_context("cannot list the members")?;
    let members = response
        .members
        .into_iter()
        .map(to_view)
        .collect::<Vec<_>>();
    printer.result(&members, || {
        let mut rows = Rows::new(["id", "name", "role", "reachable", "lag", "version"]).wide([
            "peers",
            "xds",
            "admin",
            "feature levels",
        ]);
        for member in &members {
            rows.push([
                member.id.to_string(),
                member.name.clone(),
                member.role.to_string(),
                yes_no(member.reachable).to_string(),
                member.lag.to_string(),
                member.version.clone(),
                member.peer_address.clone(),
                member.xds_address.clone(),
                member.admin_address.clone(),
                format!("{}-{}", member.min_level, member.max_level),
            ]);
        }
        rows
    })
}

fn to_view(member: api::Member) -> MemberView {
    let role = match (member.leader, member.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    MemberView {
        id: member.id,
        name: member.name,
        role,
        reachable: member.reachable,
        lag: member.lag,
        peer_address: member.peer_address,
        xds_address: member.xds_address,
        admin_address: member.admin_address,
        version: member.version,
        min_level: member.min_level,
        max_level: member.max_level,
    }
}

/// Converts the error of a change, adding a hint if the change may have taken effect anyway.
fn change_failure(context: &str, status: &Status) -> Failure {
    let failure = Failure::from_status(context, status);
    if is_connection_lost(status) || status.code() == Code::DeadlineExceeded {
        failure.hint("the change may have taken effect; check `maille members` before repeating it")
    } else {
        failure
    }
}

async fn remove(member: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let send = async |mut client: Client, member: String| {
        let request = api::RemoveMemberRequest { member };
        Ok(client.remove_member(request).await?.into_inner())
    };
    let failed = |status| change_failure(&format!("cannot remove {member}"), &status);
    let members = cluster.members().await.map_err(failed)?.members;
    let is_target = |one: &&api::Member| one.name == member || one.id.to_string() == member;
    let id = members.iter().find(is_target).map(|one| one.id);
    let first = cluster.call_once(async |client| send(client, member.to_owned()).await);
    let response = match (first.await, id) {
        // Repeating by ID is safe: a name could belong to a new member by now, but an ID cannot.
        (Err(status), Some(id)) if is_connection_lost(&status) => {
            let second = cluster.call(async |client| send(client, id.to_string()).await);
            match second.await {
                Err(status) if status.code() == Code::NotFound => {
                    Ok(api::RemoveMemberResponse { id })
                }
                second => second,
            }
        }
        (first, _) => first,
    };
    let response = response.map_err(failed)?;
    let next = "stop its process; its data directory cannot be reused";
    printer.text(
        &RemoveOutput {
            removed: response.id,
        },
        || format!("removed {member} (id {}): {next}\n", response.id),
    )
}

async fn transfer(member: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::TransferLeadershipRequest {
        member: member.to_string(),
    };
    let send = async |mut client: Client| client.transfer_leadership(request.clone()).await;
    let mut response = cluster.call_once(&send).await;
    // Without a named member, a second transfer could move the leadership back.
    if response.as_ref().is_err_and(is_connection_lost) && !member.is_empty() {
        response = cluster.call(&send).await;
    }
    let response =
        response.map_err(|status| change_failure("cannot transfer leadership", &status))?;
    let response = response.into_inner();
    let leader = response.leader;
    printer.text(
        &TransferOutput {
            leader: leader.clone(),
        },
        || format!("{leader} is now the leader\n"),
    )
}
