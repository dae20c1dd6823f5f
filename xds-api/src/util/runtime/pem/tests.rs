#![allow(clippy::unwrap_used)]

use rustls::pki_types::CertificateDer;

use super::*;
use crate::testing::saved_forms;

fn both() -> Vec<CertificateDer<'static>> {
    vec![b"one".to_vec().into(), b"two".to_vec().into()]
}

#[test]
fn lines_have_64_characters_and_end_with_lf() {
    let check = |bytes: usize, lines: &[&str]| {
        let body = lines.join("\n");
        let expected = format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
        assert_eq!(private_key(&vec![0; bytes]), expected, "{bytes} bytes");
    };
    let full = "A".repeat(64);
    check(1, &["AA=="]);
    check(48, &[&full]);
    check(49, &[&full, "AA=="]);
    check(96, &[&full, &full]);
}

#[test]
fn files_as_people_make_them_keep_all_their_blocks() {
    let first = certificate(b"one");
    let second = certificate(b"two");
    let clean = format!("{first}{second}");
    for text in [
        format!("{}{second}", first.trim_end()),
        format!("{first}\u{feff}{second}"),
        format!("subject=CN = é\n{first}Bag Attributes\n{second}\n\n"),
        format!("{first}{}{second}", private_key(b"key")),
        clean.replace('\n', "\r\n"),
        clean.replace('\n', "\r"),
        clean.replace('\n', " \n\n"),
    ] {
        for file in saved_forms(&text) {
            assert_eq!(parse_certificates(&file), Ok(both()), "{text}");
            assert_eq!(stored::all(&file), Some(both()), "{text}");
        }
    }
}

#[test]
fn no_block_is_skipped() {
    let first = certificate(b"one");
    let second = certificate(b"two");
    let check = |second: &str, expected: &str| {
        let error = parse_certificates(format!("{first}{second}").as_bytes()).unwrap_err();
        assert!(error.to_string().contains(expected), "{second}: {error}");
    };
    let damaged = "has a damaged PEM block";
    check(&second[1..], &format!("line 4 {damaged}"));
    check(&second[..second.len() - 3], damaged);
    check(&second[28..], damaged);
    check(&format!("{}{second}", &second[..33]), damaged);
    check(&second.replacen("CERTIFICATE", "X509 CRL", 1), damaged);
    check(&second.replace("dHdv", "d?dv"), "line 4 has damaged Base64");
    for separator in ["\n  ", " ", "\\n"] {
        check(&second.replace('\n', separator), "line 4 is indented, or");
    }
    for (label, expected) in [
        ("TRUSTED CERTIFICATE", "`openssl x509 -clrtrust`"),
        ("PKCS7", "`openssl pkcs7 -print_certs`"),
        ("X509 CRL", "`ca.crl`"),
        ("ENCRYPTED PRIVATE KEY", "is encrypted"),
        ("OTHER", "the unexpected label `OTHER`"),
    ] {
        check(&second.replace("CERTIFICATE", label), expected);
    }
    let [_, _, utf16, _] = saved_forms(&first);
    let mixed = [utf16, second.into_bytes(), b"\n".to_vec()].concat();
    assert_eq!(parse_certificates(&mixed), Err(PemError::Marker(4)));
}

#[test]
fn a_file_has_exactly_one_key() {
    let key = private_key(b"key");
    let parse = |text: &str| parse_private_key(text.as_bytes()).map(|it| it.secret_der().to_vec());
    let combined = encode("EC PARAMETERS", b"curve") + &key + &certificate(b"one");
    assert_eq!(parse(&combined), Ok(b"key".to_vec()));
    assert_eq!(parse(&key.repeat(2)), Err(PemError::Several("private key")));
    assert_eq!(parse("key"), Err(PemError::Missing("private key")));
}

#[test]
fn bundles_keep_their_place_among_certificates() {
    for label in ["PKCS7", "CMS", "PKCS #7 SIGNED DATA", "CERTIFICATE"] {
        let text = encode(label, b"one") + &certificate(b"two");
        assert_eq!(parse_bundles(text.as_bytes()).unwrap(), [b"one", b"two"]);
    }
}

#[test]
fn stored_values_are_read_as_every_release_reads_them() {
    let first = certificate(b"one");
    let second = certificate(b"two");
    let clean = format!("{first}{second}");
    for value in [
        clean.replace('\n', "\n    ").into_bytes(),
        clean.replace('\n', " ").into_bytes(),
        clean.replace('\n', "\\n").into_bytes(),
        format!("{first}{}{second}", encode("OTHER", b"x")).into_bytes(),
        [b"caf\xe9\0\n", clean.as_bytes()].concat(),
    ] {
        assert_eq!(stored::all(&value), Some(both()), "{value:?}");
    }
    for damaged in [&second[1..], &second[..second.len() - 3], &second[28..]] {
        let value = format!("{first}{damaged}");
        let found = stored::all::<CertificateDer<'_>>(value.as_bytes());
        assert_eq!(found, None, "{damaged}");
    }
}
