//! Tests for bootstrap, joining by token, member removal and leader transfer.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use openraft::ChangeMembers;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1 as proto;
use xds_api::node::LEVEL;

use crate::leadership::transfer::MAX_TARGET_SILENCE;
use crate::membership::members::change_membership;
use crate::status::acked_within;
use crate::testing::{
    NAMES, TEST_TIMEOUT, TestCluster, has_service, other_than, rebind, retry_until_ok,
    service_proposal, wait_for_promotion, wait_until, write_service, write_until_compacted,
};
use crate::transport::network::ChannelKind;
use crate::transport::wire::LeaderRequest;
use crate::{MembershipError, Raft};
use controller_model::codec::sha256;
use controller_model::{Command, Member, Proposal, TokenPurpose, TokenRecord};
use controller_store::directory::DataDirectory;
use controller_store::file_system::Disk;
use controller_store::testing::FullDiskFs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_controllers_bootstrap_in_any_order_and_all_accept_writes() {
    let mut cluster = TestCluster::new(&["c1", "c2", "c3"]);
    for name in ["c3", "c1"] {
        cluster.start(name).await;
    }
    let waiting = cluster.raft("c1");
    wait_until("two of three to wait", || {
        waiting.describe_phase().contains("1 more").then_some(())
    })
    .await;
    let message = waiting.ensure_joined().unwrap_err().to_string();
    assert!(message.contains("it is waiting for"), "{message}");
    assert!(waiting.propose(service_proposal("early")).await.is_err());
    cluster.start("c2").await;
    cluster.wait_ready().await;
    let mut last = 0;
    for name in ["c1", "c2", "c3"] {
        let applied = write_service(&cluster.raft(name), name).await;
        assert!(
            applied.index > last,
            "{} is not after {last}",
            applied.index
        );
        last = applied.index;
        assert!(
            has_service(&cluster.raft(name).state().borrow().clone(), name)
                || cluster.leader().await != name
        );
    }
    let state = cluster.wait_converged(last).await;
    assert!(
        ["c1", "c2", "c3"]
            .iter()
            .all(|name| has_service(&state, name))
    );
    assert_eq!(state.cluster_id(), cluster.id);
    assert_eq!(state.members().len(), 3);
    let retried = cluster
        .raft("c2")
        .propose(service_proposal("c1"))
        .await
        .unwrap();
    assert_eq!(
        retried.index,
        cluster
            .raft("c3")
            .propose(service_proposal("c1"))
            .await
            .unwrap()
            .index,
        "a repeated write is applied once"
    );
}

async fn create_token(raft: &Raft, id: &str) -> String {
    let join = JoinToken {
        id: id.to_owned(),
        secret: b"secret".to_vec(),
        spiffe_id: String::new(),
        controllers: vec![],
        roots_sha256: vec![[0; 32]],
    };
    let token = TokenRecord {
        id: id.to_owned(),
        secret_sha256: sha256(b"secret").to_vec().into(),
        purpose: TokenPurpose::Controller as i32,
        spiffe_id: String::new(),
        expires_at: i64::MAX / 2000,
        ..TokenRecord::default()
    };
    let applied = raft
        .propose(raft.internal_proposal(Command::CreateToken(token)))
        .await
        .unwrap();
    assert_eq!(applied.rejection, None);
    join.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_joins_by_token_becomes_voter_and_can_be_removed() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    write_service(&cluster.raft("c1"), "before").await;
    let encoded = create_token(&cluster.raft("c2"), "t1").await;
    for name in ["c4", "c5"] {
        cluster.add(name);
        cluster.nodes.get_mut(name).unwrap().token = Some(encoded.clone());
    }
    cluster.start("c4").await;
    let joined = cluster.raft("c4");
    wait_until("the new member to become a voter", || {
        let leader = cluster
            .running()
            .find(|(_, raft)| *raft.0.is_leader.borrow())?
            .1
            .clone();
        leader
            .members()
            .iter()
            .any(|status| status.member.name == "c4" && status.is_voter)
            .then_some(())
    })
    .await;
    write_service(&joined, "through the newcomer").await;
    // The token is single-use, so a second directory is rejected with an explanation.
    cluster.start("c5").await;
    let rejected = cluster.raft("c5");
    wait_until("the token's second use to be rejected", || {
        rejected.describe_phase().contains("used").then_some(())
    })
    .await;
    cluster.stop("c5", true).await;

    let node = joined.node().unwrap();
    assert!(node > 3, "a node ID was reused");
    let victim = other_than(&cluster.leader().await);
    assert_eq!(
        cluster.raft("c4").remove_member(victim).await.unwrap(),
        cluster.raft(victim).node().unwrap()
    );
    let observer = cluster.raft("c4");
    wait_until("the member to be gone", || {
        (!observer
            .members()
            .iter()
            .any(|status| status.member.name == victim))
        .then_some(())
    })
    .await;
    cluster.stop(victim, true).await;
    let removed_address = cluster.nodes[victim].address.clone();
    let connections = &joined.0.connections;
    // Whether a connection already exists depends on which node was the leader.
    connections
        .client(&removed_address, ChannelKind::Control)
        .unwrap();
    wait_until("connections to the removed member to close", || {
        let channels = connections.channels.lock();
        let is_open = channels
            .keys()
            .any(|(address, _)| *address == removed_address);
        (!is_open).then_some(())
    })
    .await;
    let applied = write_service(&joined, "after").await;
    let state = cluster.wait_converged(applied.index).await;
    assert!(has_service(&state, "before") && has_service(&state, "through the newcomer"));
    assert_eq!(state.members().len(), 3);
    let unknown = joined.remove_member(victim).await.unwrap_err();
    assert!(
        matches!(&unknown, MembershipError::NotFound { known, .. } if known.contains("c4")),
        "{unknown}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_join_resumes() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let raft = cluster.raft("c1");
    let encoded = create_token(&raft, "t1").await;
    cluster.add("c4");
    let newcomer = cluster.nodes.get_mut("c4").unwrap();
    newcomer.token = Some(encoded);
    let directory = DataDirectory::open(&newcomer.directory, Arc::new(Disk)).unwrap();
    // A record without membership, as if the leader had crashed between the two entries.
    let record = Member {
        id: 99,
        name: "c4".into(),
        directory: directory.id().to_string(),
        peer_address: newcomer.address.clone(),
        max_level: LEVEL,
        min_level: 1,
        ..Member::default()
    };
    drop(directory);
    let record_write = raft
        .propose(raft.internal_proposal(Command::PutMember(record)))
        .await;
    assert_eq!(record_write.unwrap().rejection, None);
    cluster.start("c4").await;
    let joined = cluster.raft("c4");
    wait_for_promotion(&joined).await;
    assert_eq!(joined.node(), Some(99));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_duplicate_join_is_not_rejected_permanently() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    let raft = cluster.raft(&cluster.leader().await);
    let core = raft.core().unwrap();
    let join = proto::JoinRequest {
        name: "c4".into(),
        directory: "00000000-0000-4000-8000-000000000004".into(),
        peer_address: "127.0.0.1:9".into(),
        token: create_token(&raft, "t1").await,
        min_level: 1,
        max_level: LEVEL,
        ..Default::default()
    };
    let send_join = || raft.handle_join(&core, join.clone(), false);
    let (first, retried) = tokio::join!(send_join(), send_join());
    for status in [first, retried].into_iter().filter_map(Result::err) {
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_that_would_lose_quorum_is_rejected() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let leader = cluster.leader().await;
    let others: Vec<&str> = ["c1", "c2", "c3"]
        .into_iter()
        .filter(|name| *name != leader)
        .collect();
    cluster.stop(others[0], true).await;
    let raft = cluster.raft(others[1]);
    wait_until("the leader to see the member as unreachable", || {
        let leader = cluster.raft(&leader);
        leader
            .members()
            .iter()
            .any(|status| status.member.name == others[0] && !status.is_reachable)
            .then_some(())
    })
    .await;
    let outcome = raft.remove_member(others[1]).await.unwrap_err();
    assert!(outcome.to_string().contains("no quorum"), "{outcome}");
    write_service(&raft, "still here").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_does_not_count_a_voter_that_just_crashed() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let leader = cluster.leader().await;
    let others: Vec<&str> = NAMES.into_iter().filter(|name| *name != leader).collect();
    let raft = cluster.raft(&leader);
    cluster.crash(others[0]);
    drop(rebind(&cluster.nodes[others[0]].address).await);
    // The leader's last contact with the crashed voter is still within its timeout.
    let outcome = retry_until_ok("a refusal", async || {
        match raft.remove_member(others[1]).await {
            Err(MembershipError::Rejected(reason)) if reason.contains("would have no quorum") => {
                Ok(())
            }
            other => Err(other),
        }
    });
    outcome.await;
    write_service(&raft, "still here").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_waits_for_the_remaining_voters_to_catch_up() {
    let (mut cluster, offline) = TestCluster::three_nodes_one_stopped().await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(&leader);
    // Write more entries than a caught-up member may lag by.
    for _ in 0..2 {
        write_until_compacted(&raft).await;
    }
    let disk = Arc::new(FullDiskFs::default());
    cluster.fs = disk.clone();
    cluster.start(offline).await;
    wait_until("a snapshot to run out of disk space", || {
        (disk.space_checks() > 0).then_some(())
    })
    .await;
    let mut others = NAMES.into_iter().filter(|name| *name != offline);
    let other = others.find(|name| *name != leader).unwrap();
    let outcome = raft.remove_member(other).await.unwrap_err().to_string();
    let expected = format!("until {offline} has caught up");
    assert!(outcome.contains(&expected), "{outcome}");
    write_service(&raft, "still here").await;
    disk.free_up_space();
    retry_until_ok("the removal", async || raft.remove_member(other).await).await;
    write_service(&raft, "without it").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request_and_before_shutdown() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let first = cluster.leader().await;
    let second = other_than(&first);
    // The request goes to a follower.
    assert_eq!(
        cluster
            .raft(second)
            .transfer_leadership(Some(second))
            .await
            .unwrap(),
        second
    );
    write_service(&cluster.raft(&first), "under the second").await;
    let third = cluster
        .raft(second)
        .transfer_leadership(None)
        .await
        .unwrap();
    assert_ne!(third, second);
    cluster.wait_ready().await;

    let leader = cluster.leader().await;
    let raft = cluster.raft(other_than(&leader));
    let started = Instant::now();
    cluster.stop(&leader, false).await;
    write_service(&raft, "after a planned stop").await;
    assert!(started.elapsed() < TEST_TIMEOUT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_transfer_to_the_current_leader_is_a_no_op() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    retry_until_ok("a leader that goes on", async || {
        let raft = cluster.raft(&cluster.leader().await);
        let (core, term) = (raft.core().unwrap(), raft.status().term);
        let result = raft
            .handle_leader_request(&core, LeaderRequest::Transfer(raft.node()))
            .await;
        result.map_err(|error| error.to_string())?;
        write_service(&raft, "on").await;
        match raft.status().term {
            now if now == term => Ok(()),
            now => Err(format!("term {term} has ended, and it is {now}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_change_on_a_follower_reports_no_longer_leader() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    let core = cluster.raft(other_than(&cluster.leader().await)).core();
    let removal = ChangeMembers::RemoveNodes(BTreeSet::from([99]));
    let outcome = change_membership(&core.unwrap(), removal, false).await;
    let message = outcome.unwrap_err().to_string();
    assert!(
        message.contains("is no longer the leader; try again"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_transferred_to_an_unreachable_member() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let leader = cluster.leader().await;
    let mut offline = Vec::new();
    for name in NAMES.into_iter().filter(|name| *name != leader) {
        offline.push(cluster.raft(name).node().unwrap());
        cluster.stop(name, true).await;
    }
    let raft = cluster.raft(&leader);
    let core = raft.core().unwrap();
    wait_until("the leader to see the others as unreachable", || {
        let metrics = core.metrics();
        let responds = |node: &u64| acked_within(&metrics, *node, MAX_TARGET_SILENCE);
        (!offline.iter().any(responds)).then_some(())
    })
    .await;
    let outcome = raft.transfer_leadership(None).await.unwrap_err();
    let reason = outcome.to_string();
    assert!(reason.contains("no other voter is reachable"), "{reason}");
    let outcome = raft.transfer_leadership(Some(other_than(&leader))).await;
    let reason = outcome.unwrap_err().to_string();
    assert!(reason.contains("is unreachable"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_completes_an_interrupted_removal() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    let raft = cluster.raft("c2");
    // A record without membership, as if the leader had crashed between the two entries.
    let orphan = Member {
        id: 99,
        name: "c9".into(),
        directory: "00000000-0000-4000-8000-000000000009".into(),
        peer_address: "127.0.0.1:9".into(),
        max_level: LEVEL,
        min_level: 1,
        ..Member::default()
    };
    let record_write = Proposal {
        client: "test of removal".into(),
        command: Command::PutMember(orphan),
        ..service_proposal("c9")
    };
    let record_write = raft.propose(record_write).await.unwrap();
    assert_eq!(record_write.rejection, None);
    wait_until("the member record to be applied", || {
        raft.state()
            .borrow()
            .members()
            .contains_key(&99)
            .then_some(())
    })
    .await;
    assert_eq!(raft.remove_member("c9").await, Ok(99));
    wait_until("the name to be free", || {
        (!raft.state().borrow().members().contains_key(&99)).then_some(())
    })
    .await;
    assert!(matches!(
        raft.remove_member("c9").await,
        Err(MembershipError::NotFound { .. })
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_member_that_lost_its_data_replaces_itself() {
    let mut cluster = TestCluster::three_nodes(|settings| settings.peers_are_members = true).await;
    write_service(&cluster.raft("c1"), "before").await;
    let victim = other_than(&cluster.leader().await);
    let node = cluster.raft(victim).node().unwrap();
    cluster.stop(victim, true).await;
    std::fs::remove_dir_all(&cluster.nodes[victim].directory).unwrap();
    cluster.start(victim).await;
    let rejoined = cluster.raft(victim);
    wait_for_promotion(&rejoined).await;
    assert_ne!(
        rejoined.node().unwrap(),
        node,
        "it must not reuse its old node ID"
    );
    let applied = write_service(&rejoined, "after").await;
    let state = cluster.wait_converged(applied.index).await;
    assert!(has_service(&state, "before") && has_service(&state, "after"));
    assert_eq!(state.members().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_member_that_lost_its_data_joins_after_an_interrupted_removal() {
    let mut cluster = TestCluster::three_nodes(|settings| settings.peers_are_members = true).await;
    let leader = cluster.leader().await;
    let victim = other_than(&leader);
    let node = cluster.raft(victim).node().unwrap();
    cluster.stop(victim, true).await;
    std::fs::remove_dir_all(&cluster.nodes[victim].directory).unwrap();
    // Remove the member from the membership but leave its record.
    let core = cluster.raft(&leader).core().unwrap();
    let removal = ChangeMembers::RemoveVoters(BTreeSet::from([node]));
    change_membership(&core, removal, false).await.unwrap();
    cluster.start(victim).await;
    let rejoined = cluster.raft(victim);
    wait_for_promotion(&rejoined).await;
    let applied = write_service(&rejoined, "after").await;
    let state = cluster.wait_converged(applied.index).await;
    assert!(!state.members().contains_key(&node));
    assert_eq!(state.members().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_but_one_member_leave_at_once_and_rejoin() {
    let mut cluster = TestCluster::three_nodes(|settings| settings.peers_are_members = true).await;
    write_service(&cluster.raft("c1"), "before").await;
    // The hardest case: the leader also leaves, and the remaining member is briefly offline.
    let leader = cluster.raft("c1").transfer_leadership(Some("c3")).await;
    assert_eq!(leader.unwrap(), "c3");
    cluster.stop("c1", true).await;
    let remains = |name: &str| name == "c1";
    let leaving = ["c2", "c3"].map(|name| cluster.raft(name));
    let rejoined = cluster.start("c1");
    let (first, second, ()) = tokio::join!(
        leaving[0].leave(remains),
        leaving[1].leave(remains),
        rejoined
    );
    assert_eq!((first, second), (Ok(()), Ok(())));
    for name in ["c2", "c3"] {
        cluster.stop(name, true).await;
    }
    let alone = write_service(&cluster.raft("c1"), "alone").await;
    assert_eq!(cluster.wait_converged(alone.index).await.members().len(), 1);

    for name in ["c2", "c3"] {
        cluster.start(name).await;
        let rejoined = cluster.raft(name);
        wait_for_promotion(&rejoined).await;
        assert!(
            rejoined.node().unwrap() > 3,
            "it must not reuse its old node ID"
        );
    }
    let applied = write_service(&cluster.raft("c3"), "after").await;
    let state = cluster.wait_converged(applied.index).await;
    assert!(
        ["before", "alone", "after"]
            .iter()
            .all(|name| has_service(&state, name))
    );
    assert_eq!(state.members().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_removed_while_offline_rejoins_as_a_new_member() {
    let (mut cluster, failures) = TestCluster::three_static_nodes().await;
    let leader = cluster.leader().await;
    let victim = other_than(&leader);
    let node = cluster.raft(victim).node().unwrap();
    cluster.stop(victim, true).await;
    let removed = cluster.raft(&leader).remove_member(victim).await;
    assert_eq!(removed, Ok(node));
    // It restarts with the log of its old membership.
    cluster.start(victim).await;
    failures.wait_for("was removed from the cluster").await;
    cluster.stop(victim, true).await;
    cluster.start(victim).await;
    let rejoined = cluster.raft(victim);
    wait_for_promotion(&rejoined).await;
    assert_ne!(
        rejoined.node().unwrap(),
        node,
        "it must not reuse its old node ID"
    );
}
