//! Tests of JWT policies: the feature level, and the life cycle of fetched keys.

use crate::policies::key_sets::{KeySource, UpdateKeySet, WITHDRAWN_KEYS};
use crate::testing::{TestLog, service};
use crate::{Command, Kind, MeshChange, Name, ObjectKey, State};

const POLICY: &str = "apiVersion: maille.dev/v1alpha1\nkind: JWTPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, issuers: [{issuer: a, audiences: [web], jwksUrl: 'https://a.example/keys'}]}\n";

fn key() -> ObjectKey {
    ObjectKey::new(Kind::JwtPolicy, Name::new("default", "p"))
}

fn update(log: &mut TestLog, jwks: &str, error: &str) {
    let update = UpdateKeySet {
        source: KeySource {
            url: "https://a.example/keys".to_owned(),
            ..KeySource::default()
        },
        jwks: jwks.to_owned(),
        error: error.to_owned(),
    };
    let applied = log.run(Command::UpdateKeySet(update));
    applied.into_result().unwrap();
}

#[test]
fn keys_outlive_failed_fetches_and_are_removed_only_when_unused() {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    log.put(POLICY).into_result().unwrap();
    // The update, and then the keys, the condition's reason and whether the policy has changed.
    let steps = [
        ("", "refused", None, "NoKeys", true),
        ("one", "", Some("one"), "KeysReady", true),
        ("one", "", Some("one"), "KeysReady", false),
        ("", "refused", Some("one"), "RefreshFailed", true),
        ("", "", Some("one"), "RefreshFailed", false),
        ("two", "", Some("two"), "KeysReady", true),
    ];
    for (jwks, error, keys, reason, is_changed) in steps {
        let before = log.state.mesh().clone();
        update(&mut log, jwks, error);
        let mesh = log.state.mesh();
        let issuer = &mesh.jwt_policies()[&key().name].object.spec.issuers[0];
        assert_eq!(mesh.issuer_keys(&key().name, issuer).as_deref(), keys);
        assert_eq!(mesh.keys_condition(&key()).unwrap().reason, reason);
        assert_eq!(mesh.index() > before.index(), is_changed);
        let changes = Vec::from_iter(is_changed.then(|| MeshChange::Object(key())));
        assert_eq!(before.diff(mesh), changes);
        let bytes: Vec<u8> = log.state.encode().flatten().collect();
        assert_eq!(State::decode(&bytes[..]).unwrap().mesh(), mesh);
    }
    let deleted = log.delete(Kind::JwtPolicy, "default", "p");
    deleted.into_result().unwrap();
    update(&mut log, "", "");
    assert!(log.state.mesh().key_sets().is_empty());
}

#[test]
fn a_policy_keeps_its_keys_until_its_new_source_has_any() {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    let keys = |log: &TestLog, policy: &str| {
        let (mesh, name) = (log.state.mesh(), Name::new("default", policy));
        let bytes: Vec<u8> = log.state.encode().flatten().collect();
        assert_eq!(State::decode(&bytes[..]).unwrap().mesh(), mesh);
        mesh.issuer_keys(&name, &mesh.jwt_policies()[&name].object.spec.issuers[0])
    };
    log.put(POLICY).into_result().unwrap();
    update(&mut log, "one", "");
    let moved = POLICY.replace("a.example", "b.example");
    log.put(&moved).into_result().unwrap();
    assert_eq!(keys(&log, "p").as_deref(), Some("one"));
    // Another policy with the new source does not inherit them.
    log.put(&service("other")).into_result().unwrap();
    log.put(
        &moved
            .replace("name: p", "name: q")
            .replace("name: web", "name: other"),
    )
    .into_result()
    .unwrap();
    assert_eq!(keys(&log, "q"), None);

    log.put(POLICY).into_result().unwrap();
    update(&mut log, WITHDRAWN_KEYS, "the set is empty");
    assert_eq!(keys(&log, "p"), None);
}
