//! Forming, joining by token, removing, handing over.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use openraft::ChangeMembers;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1 as proto;
use xds_api::node::LEVEL;

use super::cluster::{
    Cluster, NAMES, PATIENCE, bind_again, granted, has, other_than, outgrown, until, votes, write,
    written,
};
use crate::model::codec::sha256;
use crate::model::{Command, Member, Proposal, Token, TokenPurpose};
use crate::raft::members::{HEIR_HEARD_WITHIN, change_membership};
use crate::raft::network::Purpose;
use crate::raft::status::answered_within;
use crate::raft::wire::Wish;
use crate::raft::{MembersError, Raft};
use crate::store::directory::Directory;
use crate::store::file_system::Disk;
use crate::store::file_system::tests::Crowded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_controllers_form_a_cluster_in_any_order_and_any_takes_a_write() {
    let mut cluster = Cluster::new(&["c1", "c2", "c3"]);
    for name in ["c3", "c1"] {
        cluster.start(name).await;
    }
    let waiting = cluster.raft("c1");
    until("two of three to wait", || {
        waiting
            .waiting_for()
            .borrow()
            .contains("1 more")
            .then_some(())
    })
    .await;
    let told = waiting.joined().unwrap_err().to_string();
    assert!(told.contains("it is waiting for"), "{told}");
    assert!(waiting.propose(write("early")).await.is_err());
    cluster.start("c2").await;
    cluster.settled().await;
    let mut last = 0;
    for name in ["c1", "c2", "c3"] {
        let applied = written(&cluster.raft(name), name).await;
        assert!(
            applied.index > last,
            "{} is not after {last}",
            applied.index
        );
        last = applied.index;
        assert!(
            has(&cluster.raft(name).state().borrow().clone(), name)
                || cluster.leader().await != name
        );
    }
    let state = cluster.equal_states(last).await;
    assert!(["c1", "c2", "c3"].iter().all(|name| has(&state, name)));
    assert_eq!(state.cluster_id(), cluster.id);
    assert_eq!(state.members().len(), 3);
    let again = cluster.raft("c2").propose(write("c1")).await.unwrap();
    assert_eq!(
        again.index,
        cluster.raft("c3").propose(write("c1")).await.unwrap().index,
        "a repeated write is applied once"
    );
}

async fn token(raft: &Raft, id: &str) -> String {
    let join = JoinToken {
        id: id.to_owned(),
        secret: b"secret".to_vec(),
        spiffe_id: String::new(),
        controllers: vec![],
        roots_sha256: vec![[0; 32]],
    };
    let token = Token {
        id: id.to_owned(),
        secret_sha256: sha256(b"secret").to_vec().into(),
        purpose: TokenPurpose::Controller as i32,
        spiffe_id: String::new(),
        expires_at: i64::MAX / 2000,
        used_at: 0,
        used_by: String::new(),
        author: String::new(),
    };
    let applied = raft
        .propose(raft.internal(Command::CreateToken(token)))
        .await
        .unwrap();
    assert_eq!(applied.refusal, None);
    join.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_joins_by_token_votes_and_can_be_removed() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    written(&cluster.raft("c1"), "before").await;
    let text = token(&cluster.raft("c2"), "t1").await;
    for name in ["c4", "c5"] {
        cluster.add(name);
        cluster.nodes.get_mut(name).unwrap().token = Some(text.clone());
    }
    cluster.start("c4").await;
    let new = cluster.raft("c4");
    until("the newcomer to vote", || {
        let leader = cluster
            .running()
            .find(|(_, raft)| *raft.0.leads.borrow())?
            .1
            .clone();
        leader
            .members()
            .iter()
            .any(|status| status.member.name == "c4" && status.is_voter)
            .then_some(())
    })
    .await;
    written(&new, "through the newcomer").await;
    // The token is used up: another directory is refused, with words.
    cluster.start("c5").await;
    let late = cluster.raft("c5");
    until("the second user of a token to be refused", || {
        late.waiting_for().borrow().contains("used").then_some(())
    })
    .await;
    cluster.stop("c5", true).await;

    let node = new.node().unwrap();
    assert!(node > 3, "an id was used twice");
    let victim = other_than(&cluster.leader().await);
    assert_eq!(
        cluster.raft("c4").remove_member(victim).await.unwrap(),
        cluster.raft(victim).node().unwrap()
    );
    let gone = cluster.raft("c4");
    until("the member to be gone", || {
        (!gone
            .members()
            .iter()
            .any(|status| status.member.name == victim))
        .then_some(())
    })
    .await;
    cluster.stop(victim, true).await;
    let left = cluster.nodes[victim].address.clone();
    let connections = &new.0.connections;
    // Whether it has been called before depends on who led.
    connections.client(&left, Purpose::Calls).unwrap();
    until("connections to it to be forgotten", || {
        let channels = connections.channels.lock().unwrap();
        let is_kept = channels.keys().any(|(address, _)| *address == left);
        (!is_kept).then_some(())
    })
    .await;
    let applied = written(&new, "after").await;
    let state = cluster.equal_states(applied.index).await;
    assert!(has(&state, "before") && has(&state, "through the newcomer"));
    assert_eq!(state.members().len(), 3);
    let unknown = new.remove_member(victim).await.unwrap_err();
    assert!(
        matches!(&unknown, MembersError::NotFound { known, .. } if known.contains("c4")),
        "{unknown}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_that_was_cut_short_goes_on_where_it_was() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let raft = cluster.raft("c1");
    let text = token(&raft, "t1").await;
    cluster.add("c4");
    let newcomer = cluster.nodes.get_mut("c4").unwrap();
    newcomer.token = Some(text);
    let directory = Directory::open(&newcomer.directory, Arc::new(Disk)).unwrap();
    // Described, and no member yet: the leader died between the two entries.
    let begun = Member {
        id: 99,
        name: "c4".into(),
        directory: directory.id().to_string(),
        peer_address: newcomer.address.clone(),
        max_level: LEVEL,
        min_level: 1,
        ..Member::default()
    };
    drop(directory);
    let described = raft.propose(raft.internal(Command::PutMember(begun))).await;
    assert_eq!(described.unwrap().refusal, None);
    cluster.start("c4").await;
    let new = cluster.raft("c4");
    votes(&new).await;
    assert_eq!(new.node(), Some(99));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_that_is_asked_for_again_while_it_is_under_way_is_not_refused_for_good() {
    let cluster = Cluster::of_three(|_| ()).await;
    let raft = cluster.raft(&cluster.leader().await);
    let core = raft.core().unwrap();
    let join = proto::JoinRequest {
        name: "c4".into(),
        directory: "00000000-0000-4000-8000-000000000004".into(),
        peer_address: "127.0.0.1:9".into(),
        token: token(&raft, "t1").await,
        min_level: 1,
        max_level: LEVEL,
        ..Default::default()
    };
    let ask = || raft.take_in(&core, join.clone(), false);
    let (first, again) = tokio::join!(ask(), ask());
    for status in [first, again].into_iter().filter_map(Result::err) {
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_lose_the_quorum_is_refused() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let leader = cluster.leader().await;
    let others: Vec<&str> = ["c1", "c2", "c3"]
        .into_iter()
        .filter(|name| *name != leader)
        .collect();
    cluster.stop(others[0], true).await;
    let raft = cluster.raft(others[1]);
    until("the leader to miss it", || {
        let leader = cluster.raft(&leader);
        leader
            .members()
            .iter()
            .any(|status| status.member.name == others[0] && !status.is_reachable)
            .then_some(())
    })
    .await;
    let refused = raft.remove_member(others[1]).await.unwrap_err();
    assert!(refused.to_string().contains("no quorum"), "{refused}");
    written(&raft, "still here").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_does_not_count_on_who_has_just_died() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let leader = cluster.leader().await;
    let others: Vec<&str> = NAMES.into_iter().filter(|name| *name != leader).collect();
    let raft = cluster.raft(&leader);
    cluster.crash(others[0]);
    drop(bind_again(&cluster.nodes[others[0]].address).await);
    // The leader's last word from it is newer than its patience.
    let refused = granted("a refusal", async || {
        match raft.remove_member(others[1]).await {
            Err(MembersError::Refused(why)) if why.contains("would have no quorum") => Ok(()),
            other => Err(other),
        }
    });
    refused.await;
    written(&raft, "still here").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_waits_until_writes_can_do_without_the_member() {
    let (mut cluster, away) = Cluster::of_three_without_one().await;
    let leader = cluster.leader().await;
    let raft = cluster.raft(&leader);
    // More than one that has caught up may lack.
    for _ in 0..2 {
        outgrown(&raft).await;
    }
    let disk = Arc::new(Crowded::default());
    cluster.media = disk.clone();
    cluster.start(away).await;
    until("a snapshot to find no room", || {
        (disk.asked() > 0).then_some(())
    })
    .await;
    let mut others = NAMES.into_iter().filter(|name| *name != away);
    let other = others.find(|name| *name != leader).unwrap();
    let refused = raft.remove_member(other).await.unwrap_err().to_string();
    let expected = format!("until {away} has caught up");
    assert!(refused.contains(&expected), "{refused}");
    written(&raft, "still here").await;
    disk.make_room();
    granted("the removal", async || raft.remove_member(other).await).await;
    written(&raft, "without it").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_and_before_a_planned_stop() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let first = cluster.leader().await;
    let second = other_than(&first);
    // Asked of a controller that does not lead.
    assert_eq!(
        cluster
            .raft(second)
            .transfer_leadership(Some(second))
            .await
            .unwrap(),
        second
    );
    written(&cluster.raft(&first), "under the second").await;
    let third = cluster
        .raft(second)
        .transfer_leadership(None)
        .await
        .unwrap();
    assert_ne!(third, second);
    cluster.settled().await;

    let leader = cluster.leader().await;
    let raft = cluster.raft(other_than(&leader));
    let started = Instant::now();
    cluster.stop(&leader, false).await;
    written(&raft, "after a planned stop").await;
    assert!(started.elapsed() < PATIENCE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_leads_already_goes_on_when_leadership_is_handed_to_it() {
    let cluster = Cluster::of_three(|_| ()).await;
    granted("a leader that goes on", async || {
        let raft = cluster.raft(&cluster.leader().await);
        let (core, term) = (raft.core().unwrap(), raft.status().term);
        let asked = raft.fulfil(&core, Wish::HandOver(raft.node())).await;
        asked.map_err(|error| error.to_string())?;
        written(&raft, "on").await;
        match raft.status().term {
            now if now == term => Ok(()),
            now => Err(format!("term {term} has ended, and it is {now}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_does_not_lead_any_more_says_so_when_members_change() {
    let cluster = Cluster::of_three(|_| ()).await;
    let core = cluster.raft(other_than(&cluster.leader().await)).core();
    let removal = ChangeMembers::RemoveNodes(BTreeSet::from([99]));
    let refused = change_membership(&core.unwrap(), removal, false).await;
    let told = refused.unwrap_err().to_string();
    assert!(
        told.contains("is no longer the leader; try again"),
        "{told}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_handed_to_who_is_away() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let leader = cluster.leader().await;
    let mut away = Vec::new();
    for name in NAMES.into_iter().filter(|name| *name != leader) {
        away.push(cluster.raft(name).node().unwrap());
        cluster.stop(name, true).await;
    }
    let raft = cluster.raft(&leader);
    let core = raft.core().unwrap();
    until("the leader to miss the others", || {
        let metrics = core.metrics();
        let answers = |node: &u64| answered_within(&metrics, *node, HEIR_HEARD_WITHIN);
        (!away.iter().any(answers)).then_some(())
    })
    .await;
    let refused = raft.transfer_leadership(None).await.unwrap_err();
    let why = refused.to_string();
    assert!(why.contains("no other voter is reachable"), "{why}");
    let refused = raft.transfer_leadership(Some(other_than(&leader))).await;
    let why = refused.unwrap_err().to_string();
    assert!(why.contains("is unreachable"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_was_cut_short_is_finished_by_asking_again() {
    let cluster = Cluster::of_three(|_| ()).await;
    let raft = cluster.raft("c2");
    // Out of the membership already, and still described: the leader died between the two entries.
    let left = Member {
        id: 99,
        name: "c9".into(),
        directory: "00000000-0000-4000-8000-000000000009".into(),
        peer_address: "127.0.0.1:9".into(),
        max_level: LEVEL,
        min_level: 1,
        ..Member::default()
    };
    let described = Proposal {
        client: "test of removal".into(),
        command: Command::PutMember(left),
        ..write("c9")
    };
    let described = raft.propose(described).await.unwrap();
    assert_eq!(described.refusal, None);
    until("the description to arrive", || {
        raft.state()
            .borrow()
            .members()
            .contains_key(&99)
            .then_some(())
    })
    .await;
    assert_eq!(raft.remove_member("c9").await, Ok(99));
    until("the name to be free", || {
        (!raft.state().borrow().members().contains_key(&99)).then_some(())
    })
    .await;
    assert!(matches!(
        raft.remove_member("c9").await,
        Err(MembersError::NotFound { .. })
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_controller_that_lost_its_data_takes_its_own_place() {
    let mut cluster = Cluster::of_three(|settings| settings.peers_are_members = true).await;
    written(&cluster.raft("c1"), "before").await;
    let victim = other_than(&cluster.leader().await);
    let node = cluster.raft(victim).node().unwrap();
    cluster.stop(victim, true).await;
    std::fs::remove_dir_all(&cluster.nodes[victim].directory).unwrap();
    cluster.start(victim).await;
    let back = cluster.raft(victim);
    votes(&back).await;
    assert_ne!(back.node().unwrap(), node, "it must not vote as who it was");
    let applied = written(&back, "after").await;
    let state = cluster.equal_states(applied.index).await;
    assert!(has(&state, "before") && has(&state, "after"));
    assert_eq!(state.members().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_controller_that_lost_its_data_joins_after_a_removal_that_was_cut_short() {
    let mut cluster = Cluster::of_three(|settings| settings.peers_are_members = true).await;
    let leader = cluster.leader().await;
    let victim = other_than(&leader);
    let node = cluster.raft(victim).node().unwrap();
    cluster.stop(victim, true).await;
    std::fs::remove_dir_all(&cluster.nodes[victim].directory).unwrap();
    // Out of the membership already, and still described.
    let core = cluster.raft(&leader).core().unwrap();
    let removal = ChangeMembers::RemoveVoters(BTreeSet::from([node]));
    change_membership(&core, removal, false).await.unwrap();
    cluster.start(victim).await;
    let back = cluster.raft(victim);
    votes(&back).await;
    let applied = written(&back, "after").await;
    let state = cluster.equal_states(applied.index).await;
    assert!(!state.members().contains_key(&node));
    assert_eq!(state.members().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_but_one_leave_at_once_and_come_back_as_newcomers() {
    let mut cluster = Cluster::of_three(|settings| settings.peers_are_members = true).await;
    written(&cluster.raft("c1"), "before").await;
    // The hardest case: who leads goes, too, and the one that stays is away for a moment.
    let leader = cluster.raft("c1").transfer_leadership(Some("c3")).await;
    assert_eq!(leader.unwrap(), "c3");
    cluster.stop("c1", true).await;
    let stays = |name: &str| name == "c1";
    let going = ["c2", "c3"].map(|name| cluster.raft(name));
    let back = cluster.start("c1");
    let (one, other, ()) = tokio::join!(going[0].leave(stays), going[1].leave(stays), back);
    assert_eq!((one, other), (Ok(()), Ok(())));
    for name in ["c2", "c3"] {
        cluster.stop(name, true).await;
    }
    let alone = written(&cluster.raft("c1"), "alone").await;
    assert_eq!(cluster.equal_states(alone.index).await.members().len(), 1);

    for name in ["c2", "c3"] {
        cluster.start(name).await;
        let back = cluster.raft(name);
        votes(&back).await;
        assert!(back.node().unwrap() > 3, "it must not vote as who it was");
    }
    let applied = written(&cluster.raft("c3"), "after").await;
    let state = cluster.equal_states(applied.index).await;
    assert!(
        ["before", "alone", "after"]
            .iter()
            .all(|name| has(&state, name))
    );
    assert_eq!(state.members().len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_removed_while_it_was_away_begins_anew() {
    let (mut cluster, failures) = Cluster::of_three_named().await;
    let leader = cluster.leader().await;
    let victim = other_than(&leader);
    let node = cluster.raft(victim).node().unwrap();
    cluster.stop(victim, true).await;
    let removed = cluster.raft(&leader).remove_member(victim).await;
    assert_eq!(removed, Ok(node));
    // With the log of the member that it was.
    cluster.start(victim).await;
    failures.heard("was removed from the cluster").await;
    cluster.stop(victim, true).await;
    cluster.start(victim).await;
    let back = cluster.raft(victim);
    votes(&back).await;
    assert_ne!(back.node().unwrap(), node, "it must not vote as who it was");
}
