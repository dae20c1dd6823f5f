//! Secrets as kubectl and cert-manager write them. No output may hold the key.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use xds_api::testing::saved_forms;

use super::{custom, report};
use crate::kinds::SecretSpec;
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

fn secret(values: &[(&str, &[u8])]) -> String {
    let data = values
        .iter()
        .map(|(key, file)| (*key, STANDARD.encode(file)));
    let data = Value::from_iter(data);
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "data": data})
        .to_string()
}

#[test]
fn values_are_read_as_editors_save_them() {
    let stored = |values: &[(&str, &[u8])]| {
        let parsed = read([("a.yaml", secret(values).as_str())]);
        let object = parsed
            .objects
            .first()
            .unwrap_or_else(|| panic!("{parsed:?}"));
        let key = object.private_key.as_ref().unwrap().der().to_vec();
        (object.object.to_json(), key)
    };
    let (certificate, key) = key_pair();
    let expected = stored(&[
        ("tls.crt", certificate.as_bytes()),
        ("tls.key", key.as_bytes()),
    ]);
    for (certificate, key) in saved_forms(&certificate).iter().zip(&saved_forms(&key)) {
        assert_eq!(
            stored(&[("tls.crt", certificate), ("tls.key", key)]),
            expected
        );
    }
    for file in saved_forms("a2V5\r\n") {
        assert_eq!(stored(&[("acme-hmac", &file)]).1, b"key");
    }
    let [_, marked, utf16, _] = saved_forms("a=b");
    assert_eq!(stored(&[("otlp-headers", &marked)]).1, marked);
    assert_eq!(stored(&[("otlp-headers", &utf16)]).1, b"a=b");
}

#[test]
fn a_manifest_is_rejected_for_what_a_kubernetes_secret_may_still_have() {
    let (certificate, _) = key_pair();
    let trusted = certificate.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    for (file, expected) in [
        (certificate.replace('\n', "\n  "), "line 1 is indented"),
        (certificate.replace('\n', "\\n"), "lacks its line breaks"),
        (trusted + &certificate, "label `TRUSTED CERTIFICATE`"),
    ] {
        let output = report(&secret(&[("ca.crt", file.as_bytes())]));
        assert!(output.starts_with("error"), "{output}");
        assert!(output.contains(expected), "{output}");
        let (spec, _) = SecretSpec::read(None, None, Some(file.as_bytes()));
        assert_eq!(spec.ca_certificate, certificate);
    }
    let users = b"j\xfcrg:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";
    let output = report(&secret(&[("auth", users)]));
    assert!(output.contains("save the file as UTF-8"), "{output}");
}

#[test]
fn a_block_that_a_field_would_skip_gets_a_warning() {
    let (certificate, _) = key_pair();
    let text = certificate.clone() + &certificate.replace('\n', "\n  ");
    let settings = custom(
        "MeshSettings",
        &json!({"jwt": {"caCertificates": text}}).to_string(),
    );
    let output = report(&settings.replace("name: p", "name: default"));
    assert!(output.contains("is indented"), "{output}");
}
