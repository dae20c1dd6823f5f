//! Tests of the decisions for each step, and of the records of lost rules.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::layout::ProxyRecord;
use crate::plaintext::Closing;
use crate::sockets::TcpState;
use Enrolment::{Enrolled, Leaving, Outbound, Standby};
use std::sync::LazyLock;

const DAEMON: DaemonId = ProcessId { started: 1, pid: 1 };
const PROXY: ProcessId = ProcessId { started: 2, pid: 2 };
static REDIRECTION: LazyLock<Vec<String>> = LazyLock::new(|| vec!["--uid=7".to_owned()]);

fn rules_of(step: Enrolment) -> Option<Vec<String>> {
    rules::arguments(&REDIRECTION, step, true)
}

/// Returns the state of an enrolled pod with this daemon's proxy.
fn enrolled() -> PodState {
    PodState {
        netns: 40,
        uid: 7,
        rules: rules_of(Enrolled),
        proxy: Some(ProxyRecord {
            daemon: DAEMON,
            process: PROXY,
            configuration: "current".to_owned(),
        }),
        ..PodState::default()
    }
}

fn network(netns: u64, uid: u32, configuration: &str) -> PodNetwork<'_> {
    PodNetwork::Configured {
        netns,
        uid,
        redirection: &REDIRECTION,
        configuration,
    }
}

fn seen(step: Enrolment, state: &PodState) -> Observation<'_> {
    Observation {
        daemon: DAEMON,
        step,
        network: network(40, 7, "current"),
        state,
        is_proxy_running: true,
        starting: None,
    }
}

#[track_caller]
fn convergence(seen: Observation<'_>) -> Convergence {
    match decide(seen) {
        Action::Converge(convergence) => convergence,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_pod_without_a_network_or_settings_keeps_its_proxy_for_a_while() {
    let (with_rules, empty) = (enrolled(), PodState::default());
    let missing = |seconds| PodNetwork::Missing(Duration::from_secs(seconds));
    for (step, network, state, expected) in [
        (Enrolled, missing(60), &with_rules, Action::Wait),
        (Enrolled, missing(61), &with_rules, Action::Abandon),
        (Leaving, missing(61), &with_rules, Action::ReportLeft),
        (Enrolled, PodNetwork::Unconfigured, &empty, Action::Wait),
        (
            Leaving,
            PodNetwork::Unconfigured,
            &empty,
            Action::ReportLeft,
        ),
        (Leaving, PodNetwork::Unconfigured, &with_rules, Action::Wait),
    ] {
        let seen = Observation {
            network,
            ..seen(step, state)
        };
        assert_eq!(decide(seen), expected, "{seen:?}");
    }
}

#[test]
fn another_namespace_or_user_gets_a_new_proxy_and_only_a_namespace_loses_its_rules() {
    let state = enrolled();
    for (netns, uid, rules) in [(41, 7, None), (40, 8, rules_of(Enrolled))] {
        let network = network(netns, uid, "current");
        let fresh = PodState {
            netns,
            uid,
            rules,
            ..PodState::default()
        };
        let next = convergence(Observation {
            network,
            ..seen(Enrolled, &fresh)
        });
        assert_eq!((next.needs_rules, next.proxy), (true, ProxyAction::Start));
        let action = decide(Observation {
            network,
            ..seen(Enrolled, &state)
        });
        assert_eq!(action, Action::Reset(fresh));
    }
}

#[test]
fn only_this_daemons_running_and_current_proxy_is_kept() {
    let state = enrolled();
    let settled = seen(Enrolled, &state);
    let (crashed, changed) = (
        Observation {
            is_proxy_running: false,
            ..settled
        },
        Observation {
            network: network(40, 7, "next"),
            ..settled
        },
    );
    for (seen, expected) in [
        (settled, ProxyAction::Keep(PROXY)),
        (crashed, ProxyAction::Start),
        (changed, ProxyAction::Start),
        (
            Observation {
                daemon: PROXY,
                ..settled
            },
            ProxyAction::Start,
        ),
        (
            Observation {
                starting: Some("next"),
                ..changed
            },
            ProxyAction::AwaitStart,
        ),
        (
            Observation {
                starting: Some("current"),
                ..changed
            },
            ProxyAction::Start,
        ),
    ] {
        let found = convergence(seen);
        assert_eq!(
            (found.proxy, found.needs_rules),
            (expected, false),
            "{seen:?}"
        );
    }
}

#[test]
fn a_change_of_step_sets_the_rules_before_the_proxy() {
    let state = enrolled();
    for (step, proxy) in [
        (Outbound, ProxyAction::Keep(PROXY)),
        (Leaving, ProxyAction::Leave),
    ] {
        let expected = Convergence {
            rules: rules_of(step),
            needs_rules: true,
            proxy,
        };
        assert_eq!(convergence(seen(step, &state)), expected);
    }
    let new = PodState {
        rules: None,
        proxy: None,
        ..enrolled()
    };
    assert_eq!(convergence(seen(Standby, &new)).rules, None);
}

fn change(step: Enrolment, had_drifted: bool, bypassing: &[TcpSocket]) -> RulesChange<'_> {
    RulesChange {
        rules: rules_of(step),
        had_drifted,
        has_own_proxy: true,
        bypassing,
        now: 1_000,
    }
}

#[test]
fn connections_are_closed_only_if_they_were_opened_past_the_rules() {
    let sockets = [TcpSocket {
        local: "10.0.0.1:80".parse().unwrap(),
        remote: "10.0.0.2:40000".parse().unwrap(),
        state: TcpState::Open,
        uid: 0,
        inode: Some(9),
    }];
    for (before, step, had_drifted, expected) in [
        (rules_of(Outbound), Enrolled, false, (1, 0)),
        (rules_of(Outbound), Enrolled, true, (1, 0)),
        (rules_of(Enrolled), Enrolled, true, (1, 1)),
        (None, Enrolled, false, (1, 1)),
        (rules_of(Enrolled), Outbound, false, (0, 0)),
    ] {
        let state = PodState {
            rules: before,
            ..enrolled()
        };
        let after = change(step, had_drifted, &sockets).apply(state.clone());
        let no_port = Closing::Inbound(Default::default());
        let closed = after.plaintext.to_close(&sockets, &no_port).len();
        assert_eq!(
            (after.plaintext.count(), closed),
            expected,
            "{state:?} {step:?} {had_drifted}"
        );
        assert_eq!(after.rules, rules_of(step));
    }
}

#[test]
fn a_loss_of_the_rules_under_this_daemons_proxy_is_reported_for_ten_minutes() {
    let repaired = change(Enrolled, true, &[]).apply(enrolled());
    assert_eq!(
        [1_599, 1_600].map(|now| reported_loss(&repaired, now)),
        [Some(1_000), None]
    );
    let upgrade = RulesChange {
        has_own_proxy: false,
        ..change(Enrolled, true, &[])
    };
    for change in [upgrade, change(Outbound, false, &[])] {
        assert_eq!(change.apply(enrolled()).rules_lost_at, None);
    }
}
