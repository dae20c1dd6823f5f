//! Tests of imports in the state machine.

#![allow(clippy::unwrap_used)]

use serde_json::json;
use xds_api::maille::v1::{ExportedPort, ExportedService, PeeringTrust};

use super::*;
use crate::testing::peering::{export, peered_log, peering, remote, root, update_link};
use crate::testing::{TestLog, key_pair, service};
use crate::{Command, Kind, Name, ObjectKey, State};

fn full_update() -> UpdateLink {
    UpdateLink {
        trust: Some(PeeringTrust {
            roots: vec!["root".into()],
            ..PeeringTrust::default()
        }),
        acked_roots: vec!["hash".into()],
        status: Some(LinkStatus {
            is_connected: true,
            since: 7,
            problem: String::new(),
        }),
        services: vec![remote("default", "web", 81), remote("shop", "db", 80)],
        ..UpdateLink::default()
    }
}

/// Returns each import with its ports, and checks that exactly these have virtual IPs.
fn imports(log: &TestLog) -> Vec<String> {
    let mesh = log.state.mesh();
    let addressed = mesh.vips().keys().filter(|it| imported_name(it).is_some());
    assert!(addressed.eq(mesh.import_specs().keys()));
    let described = mesh.import_specs().iter().map(|(name, spec)| {
        let ports: Vec<u16> = spec.ports.iter().map(|port| port.port).collect();
        format!("{} {ports:?}", imported_name(name).unwrap())
    });
    described.collect()
}

#[test]
fn an_import_has_the_ports_of_all_exports_and_survives_a_snapshot() {
    let mut log = peered_log();
    log.put(&(service("web") + &export("default", "web")));
    assert_eq!(imports(&log), ["default/web [80]"]);
    update_link(&mut log, full_update());
    assert_eq!(imports(&log), ["default/web [80, 81]", "shop/db [80]"]);
    let key = ObjectKey::new(Kind::ServiceExport, Name::new("default", "web"));
    let conditions = log.state.mesh().peering_conditions(&key);
    assert!(conditions.iter().any(|it| it.reason == "PortConflict"));

    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
    log.delete(Kind::Service, "default", "web");
    assert_eq!(imports(&log), ["default/web [81]", "shop/db [80]"]);
    let conditions = log.state.mesh().peering_conditions(&key);
    assert_eq!(conditions[0].reason, "NoService");
}

#[test]
fn the_oldest_export_decides_conflicts() {
    let export = |created: &str, ports: &[(&str, u32)]| {
        let port = |&(name, port): &(&str, u32)| ExportedPort {
            name: name.to_owned(),
            port,
            ..ExportedPort::default()
        };
        ExportedService {
            created: created.to_owned(),
            is_headless: created == "2020",
            ports: ports.iter().map(port).collect(),
            ..remote("shop", "db", 1)
        }
    };
    let mut mesh = Mesh::default();
    mesh.put_import("a", export("", &[("admin", 1), ("metrics", 4)]));
    mesh.put_import("b", export("2021", &[("sql", 2), ("admin", 3)]));
    let name = mesh.put_import("c", export("2020", &[("sql", 1)]));
    let merged = mesh.merged_export(&name).unwrap();
    let expected = export("2020", &[("sql", 1), ("admin", 3), ("metrics", 4)]);
    assert_eq!(merged, expected);
}

#[test]
fn a_changed_peering_discards_what_it_no_longer_allows() {
    let check = |spec, expected: &[&str], keeps_trust: bool| {
        let mut log = peered_log();
        update_link(&mut log, full_update());
        let expected_version = log.state.mesh().peered_mesh("east").unwrap().changed_at;
        log.put(&peering(spec)).into_result().unwrap();
        let late = log.run(Command::UpdateLink(UpdateLink {
            peering: "east".to_owned(),
            expected: expected_version,
            ..full_update()
        }));
        assert!(late.into_result().is_err());
        assert_eq!(imports(&log), expected);
        let peered = log.state.mesh().peered_mesh("east").unwrap();
        assert_eq!(peered.roots() == ["root"], keeps_trust);
        log.delete(Kind::Peering, "maille-system", "east");
        assert!(imports(&log).is_empty() && log.state.mesh().links.is_empty());
    };
    check(
        json!({"importNamespaces": ["shop"]}),
        &["shop/db [80]"],
        true,
    );
    check(
        json!({"roots": root()}),
        &["default/web [81]", "shop/db [80]"],
        false,
    );
    check(json!({"trustDomain": "north"}), &[], false);
}

#[test]
fn new_roots_in_a_peering_lift_no_revocation_from_level_4() {
    for level in [3, 4] {
        let (mut log, mut update) = (TestLog::at_level(level), full_update());
        log.put(&peering(json!({}))).into_result().unwrap();
        let identity = "spiffe://east/ns/shop/sa/web";
        let revoked = &mut update.trust.as_mut().unwrap().revoked;
        revoked.get_or_insert_default().identities = vec![identity.to_owned()];
        update_link(&mut log, update);
        log.put(&peering(json!({"roots": root()})));
        let peered = log.state.mesh().peered_mesh("east").unwrap();
        assert_eq!(peered.roots(), peered.spec.root_certificates());
        assert_eq!(peered.has_revoked(&[], identity), level == 4);
        let bytes: Vec<u8> = log.state.encode().flatten().collect();
        assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
    }
}

#[test]
fn a_peering_needs_a_trust_domain_of_its_own() {
    let problem = |log: &mut TestLog, manifest: &str| {
        let rejection = log.put(manifest).into_result().unwrap_err();
        rejection.problems[0].message.clone()
    };
    let text = problem(
        &mut peered_log(),
        &peering(json!({"trustDomain": "test.mesh"})),
    );
    assert!(text.contains("both meshes"), "{text}");
    let second = peering(json!({})).replace(r#""name":"east""#, r#""name":"again""#);
    assert!(problem(&mut peered_log(), &second).contains("already has"));
    let leaf = crate::manifest::read_bytes(peering(json!({"roots": key_pair().1})).as_bytes());
    assert_eq!(leaf.problems[0].path, "spec.roots");
}

#[test]
fn the_command_matches_its_level_3_bytes() {
    // Snapshots store the same messages.
    let golden = include_str!("../golden/level3/command_update_link.hex").trim();
    let command = Command::UpdateLink(full_update());
    assert_eq!(hex::encode(command.encode()), golden);
    let decoded = Command::decode(hex::decode(golden).unwrap().into());
    assert_eq!(decoded.unwrap(), command);
}

/// Returns a log whose Peering has received [`full_update`] and a revocation.
fn linked_log(level: u32) -> TestLog {
    let (mut log, mut update) = (TestLog::at_level(level), full_update());
    log.put(&peering(json!({}))).into_result().unwrap();
    let revoked = &mut update.trust.as_mut().unwrap().revoked;
    revoked.get_or_insert_default().identities = vec!["revoked".to_owned()];
    update_link(&mut log, update);
    log
}

/// Removes the Peering, and checks that its remains survive a snapshot.
fn remove_peering(log: &mut TestLog) {
    log.delete(Kind::Peering, "maille-system", "east");
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
}

#[test]
fn a_peering_resumes_its_trust_only_with_the_same_domain_and_roots() {
    let check = |level, manifest: &str, resumes: bool| {
        let mut log = linked_log(level);
        remove_peering(&mut log);
        log.put(manifest).into_result().unwrap();
        let peered = log.state.mesh().peered_meshes()[0];
        assert_eq!(peered.roots() == ["root"], resumes);
        assert_eq!(
            peered.has_revoked(&[], "revoked"),
            level == 4 && peered.spec.trust_domain == "east"
        );
        assert!(!peered.is_connected());
    };
    let same = peering(json!({}));
    check(4, &same, true);
    check(
        4,
        &same.replace(r#""name":"east""#, r#""name":"new""#),
        true,
    );
    check(4, &same.replace("\\n", "\\r\\n"), true);
    check(3, &same, false);
    check(
        4,
        &same.replace("-----BEGIN", "# reset\\n-----BEGIN"),
        false,
    );
    check(4, &peering(json!({"trustDomain": "north"})), false);
}

#[test]
fn no_reformatting_renaming_or_reverted_edit_restores_a_retired_root() {
    let (mut log, same) = (linked_log(4), peering(json!({})));
    let has_received_trust = |mesh: &Mesh| {
        let peered = mesh.peered_domain("east").unwrap();
        peered.roots() == ["root"] && peered.has_revoked(&[], "revoked")
    };
    log.put(&same.replace("\\n", "\\r\\n"))
        .into_result()
        .unwrap();
    assert!(has_received_trust(log.state.mesh()));
    log.put(&peering(json!({"roots": root()})));
    assert!(!has_received_trust(log.state.mesh()));
    log.put(&same);
    assert!(has_received_trust(log.state.mesh()));
    update_link(
        &mut log,
        UpdateLink {
            trust: None,
            ..full_update()
        },
    );
    assert!(log.state.mesh().removed_peerings.is_empty());

    // Kubernetes can store a second Peering for the domain, and the first name takes effect.
    let renamed = same.replace(r#""name":"east""#, r#""name":"a""#);
    let object = crate::manifest::read_bytes(renamed.as_bytes())
        .objects
        .remove(0)
        .object;
    let mesh = log.state.mesh().with_object(object);
    assert!(mesh.peered_mesh("a").is_some() && has_received_trust(&mesh));
}

#[test]
fn a_returning_import_gets_its_address_unless_another_service_has_used_it() {
    let check = |level, meanwhile: fn(&mut TestLog), is_same: bool| {
        let mut log = linked_log(level);
        let import = import_name(&Name::new("default", "web"));
        let before = log.state.mesh().vips()[&import];
        remove_peering(&mut log);
        meanwhile(&mut log);
        log.put(&peering(json!({})));
        update_link(&mut log, full_update());
        assert_eq!(log.state.mesh().vips()[&import] == before, is_same);
    };
    fn end_quarantine(log: &mut TestLog) {
        assert!(log.state.vip_pool.expire(u64::MAX));
    }
    fn reuse(log: &mut TestLog) {
        end_quarantine(log);
        log.state.vip_pool.next_v4 = 0;
        log.put(&service("other"));
    }
    fn reuse_and_release(log: &mut TestLog) {
        reuse(log);
        log.delete(Kind::Service, "default", "other");
    }
    check(3, |_| {}, false);
    check(4, |_| {}, true);
    check(4, end_quarantine, true);
    check(4, reuse, false);
    check(4, reuse_and_release, false);
}
