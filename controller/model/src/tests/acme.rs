//! ACME: the listeners that use it, their conditions, and the stored formats.

use crate::gateway::resolve;
use crate::security::acme::AcmeRecord;
use crate::testing::acme::{LISTENERS, edge, gateway, update};
use crate::testing::{TestLog, key_pair};
use crate::{Command, State};

#[test]
fn acme_needs_a_hostname_and_an_http_listener() {
    let check = |listeners: &str, expected: &str| {
        let mut log = TestLog::new();
        let found = format!("{:?}", log.put(&gateway(listeners)).into_result());
        assert!(found.contains(expected), "{found}");
    };
    check(LISTENERS, "Ok(");
    check(&LISTENERS.replace("a.example", "'*.example'"), "wildcard");
    check(
        &LISTENERS.replace(", hostname: a.example", ""),
        "`hostname`",
    );
    check(
        &LISTENERS.replace("HTTP}", "TCP}"),
        "add an `HTTP` listener",
    );
    let named = LISTENERS.replace(
        "a.example",
        "a.example, tls: {certificateRefs: [{name: own}]}",
    );
    check(&named, "Secret default/own does not exist");
}

#[test]
fn a_listener_is_served_once_it_has_a_certificate() {
    let check = |edit: fn(&mut AcmeRecord), is_served: bool, reason: &str| {
        let mut log = TestLog::new();
        log.put(&gateway(LISTENERS)).into_result().unwrap();
        let mut update = update(&key_pair().0);
        edit(&mut update.records[0]);
        log.run(Command::UpdateAcme(update));
        let resolved = resolve(log.state.mesh(), &edge()).unwrap();
        let listener = &resolved.listeners[1];
        let find = |kind: &str| {
            listener
                .conditions
                .iter()
                .find(|it| it.kind == kind)
                .unwrap()
        };
        assert_eq!(
            (listener.is_served, find("Programmed").is_true),
            (is_served, is_served)
        );
        assert_eq!(find("CertificateReady").reason, reason);
        assert_eq!(resolved.certificates().count(), usize::from(is_served));
        assert_eq!(resolved.acme_challenges().count(), 1);
        let bytes: Vec<u8> = log.state.encode().flatten().collect();
        assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
    };
    check(|_| (), true, "RenewalFailed");
    check(|it| it.failure = None, true, "CertificateReady");
    check(|it| it.certificate = None, false, "OrderFailed");
    check(
        |it| (it.certificate, it.failure) = (None, None),
        false,
        "Pending",
    );
}

#[test]
fn the_command_matches_its_level_3_bytes() {
    // Snapshots store the same messages.
    let golden = include_str!("../golden/level3/command_update_acme.hex").trim();
    let command = Command::UpdateAcme(update("c"));
    assert_eq!(hex::encode(command.encode()), golden);
    assert_eq!(
        Command::decode(hex::decode(golden).unwrap().into()).unwrap(),
        command
    );
}
