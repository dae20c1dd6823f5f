//! Secrets as kubectl and cert-manager write them. No output may hold the key.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use crate::manifest::read;
use crate::testing::key_pair;

#[test]
fn a_key_is_separated_from_its_secret() {
    let ((certificate, key), (_, other_key)) = (key_pair(), key_pair());
    let secret_line = key.lines().nth(2).unwrap();
    let check = |field: &str, data: Value, has_key: bool, expected: &str| {
        let text = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": {"name": "a", "creationTimestamp": null, "annotations": {"copy": key}},
            field: data,
        });
        let text = text.to_string();
        let parsed = read([("a.yaml", text.as_str())]);
        let found = format!("{parsed:?}");
        assert_eq!(parsed.problems.is_empty(), expected.is_empty(), "{found}");
        assert!(found.contains(expected), "{found}");
        assert!(!found.contains(secret_line), "{found}");
        let keys = parsed.objects.iter().filter(|it| it.private_key.is_some());
        assert_eq!(keys.count(), usize::from(has_key), "{found}");
    };
    let pair = |certificate: &str, key: &str| json!({"tls.crt": certificate, "tls.key": key, "ca.crt": ""});
    let encoded = pair(&STANDARD.encode(&certificate), &STANDARD.encode(&key));
    let combined = format!("{key}{certificate}");
    check("data", encoded, true, "");
    check("stringData", pair(&combined, &key), true, "");
    check("stringData", pair(&certificate, ""), false, "");
    check("data", pair(&certificate, &key), false, "or base64 in");
    check(
        "stringData",
        pair(&key, &certificate),
        false,
        "must hold X.509",
    );
    check(
        "stringData",
        pair(&certificate, &other_key),
        false,
        "does not belong",
    );
}
