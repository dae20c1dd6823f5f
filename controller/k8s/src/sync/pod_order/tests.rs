use super::*;
use Input::{Bookmark, Delete, EndList, Listed, Skip, StartList, Upsert};

/// An input of the state machine. The pods are `a` and `b`.
#[derive(Clone, Copy, Debug)]
enum Input {
    Upsert(&'static str, u64),
    Delete(&'static str, u64),
    Bookmark(u64),
    Skip(u64),
    StartList,
    Listed(&'static str, u64),
    EndList(u64),
}

fn name(pod: &str) -> Name {
    Name::new("shop", pod)
}

fn resume(resume_from: u64, newest: u64) -> PodOrder {
    PodOrder::resume(PodCheckpoint {
        resume_from,
        newest,
    })
}

/// Returns the effects of an input: `+a` stores the pod `a`, and `-a` deletes it.
fn apply(order: &mut PodOrder, input: Input) -> String {
    let change = |pod, version, instance| PodChange {
        name: name(pod),
        version,
        pod: instance,
    };
    let mut effects = String::new();
    let mut due = Vec::new();
    match input {
        Upsert(pod, version) => due = order.watched(change(pod, version, Some(Box::default()))),
        Delete(pod, version) => due = order.watched(change(pod, version, None)),
        Bookmark(version) => due = order.advance(version),
        Skip(version) => order.skip_to(version),
        StartList => order.start_list(),
        Listed(pod, version) => {
            if order.accept_listed(&name(pod), version) {
                effects = format!("+{pod}");
            }
        }
        EndList(version) => {
            for pod in ["a", "b"] {
                if order.is_missing(&name(pod), version) {
                    effects += &format!("-{pod}");
                }
            }
            order.end_list(version);
            order.accept_list(version);
        }
    }
    for OrderedChange { name, update, .. } in due {
        match update {
            PodUpdate::Upsert(_) => effects += &format!("+{}", name.name),
            PodUpdate::Delete => effects += &format!("-{}", name.name),
            PodUpdate::Superseded => {}
        }
    }
    effects
}

/// Checks the effects of each input, and the version from which the next leader would then watch.
#[track_caller]
fn check(mut order: PodOrder, steps: &[(Input, &str, Option<u64>)]) {
    for &(input, effects, resume_from) in steps {
        assert_eq!(apply(&mut order, input), effects, "{input:?}");
        let checkpoint = order.checkpoint(None).map(|it| it.resume_from);
        assert_eq!(checkpoint, resume_from, "{input:?}");
    }
}

#[test]
fn without_a_checkpoint_the_watch_starts_at_the_end_of_the_list() {
    let steps = [
        (StartList, "", None),
        (Listed("a", 20), "+a", None),
        (EndList(20), "-b", Some(20)),
        (Delete("a", 21), "-a", Some(21)),
    ];
    check(PodOrder::default(), &steps);
}

#[test]
fn a_list_neither_revives_nor_deletes_a_pod_that_has_changed_since() {
    let steps = [
        (StartList, "", Some(10)),
        (Delete("a", 21), "-a", Some(21)),
        (Upsert("b", 22), "+b", Some(22)),
        (Listed("a", 20), "", Some(22)),
        (EndList(20), "", Some(22)),
    ];
    check(resume(10, 10), &steps);
}

#[test]
fn a_lagging_watch_changes_only_the_pods_that_no_list_has_reported() {
    let steps = [
        (StartList, "", Some(10)),
        (Listed("a", 20), "+a", Some(10)),
        (Delete("a", 11), "", Some(11)),
        (Upsert("b", 12), "+b", Some(12)),
        // The first list has failed.
        (StartList, "", Some(12)),
        (Upsert("a", 13), "", Some(13)),
        (Listed("a", 30), "+a", Some(13)),
        (EndList(30), "-b", Some(13)),
        (Upsert("b", 14), "", Some(14)),
        (Upsert("b", 31), "+b", Some(31)),
    ];
    check(resume(10, 10), &steps);
}

#[test]
fn a_replay_yields_only_the_last_event_of_each_pod() {
    let steps = [
        (Delete("a", 11), "", Some(10)),
        (Upsert("b", 12), "", Some(10)),
        (Upsert("a", 13), "", Some(10)),
        (Delete("b", 14), "+a-b", Some(14)),
    ];
    check(resume(10, 14), &steps);
}

#[test]
fn a_bookmark_ends_a_replay_once_it_has_caught_up() {
    let steps = [
        (Delete("a", 11), "", Some(10)),
        (Bookmark(13), "", Some(10)),
        (Bookmark(15), "-a", Some(15)),
    ];
    check(resume(10, 14), &steps);
}

#[test]
fn an_expired_replay_is_dropped() {
    let steps = [
        (Delete("a", 11), "", Some(10)),
        (Skip(20), "", Some(20)),
        (Delete("b", 21), "-b", Some(21)),
    ];
    check(resume(10, 14), &steps);
}

#[test]
fn the_checkpoint_precedes_uncommitted_changes_and_covers_listed_ones() {
    let mut order = resume(10, 10);
    apply(&mut order, StartList);
    apply(&mut order, Upsert("a", 12));
    apply(&mut order, Listed("b", 20));
    let expected = PodCheckpoint {
        resume_from: 10,
        newest: 20,
    };
    assert_eq!(order.checkpoint(Some(10)), Some(expected));
}
