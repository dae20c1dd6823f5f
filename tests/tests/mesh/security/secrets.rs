//! Encryption at rest: neither the root key nor the data key appears in any file that a run leaves
//! behind.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use maille_tests::bug_report::encodings;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::service;
use rustix::process::Signal;
use serde_json::json;

fn files(directory: &Path, paths: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            files(&entry.path(), paths)?;
        } else if kind.is_file() {
            paths.push(entry.path());
        }
    }
    Ok(())
}

/// Searches for all needles in one pass, because log segments are large and this is a debug build.
fn contains(haystack: &[u8], needles: &[Vec<u8>]) -> bool {
    let mut by_first = vec![Vec::new(); 256];
    for needle in needles {
        // The search skips preallocated zeros, so a needle must not start with any.
        let zeros = needle.iter().take_while(|byte| **byte == 0).count();
        by_first[usize::from(needle[zeros])].push(&needle[zeros..]);
    }
    let mut offset = 0;
    while let Some(skipped) = haystack[offset..].iter().position(|byte| *byte != 0) {
        offset += skipped;
        let rest = &haystack[offset..];
        if by_first[usize::from(rest[0])]
            .iter()
            .any(|needle| rest.starts_with(needle))
        {
            return true;
        }
        offset += 1;
    }
    false
}

/// Returns the private scalar of a PKCS#8 P-256 key: the 32-byte octet string of RFC 5915.
pub(crate) fn scalar(pem: &str) -> anyhow::Result<Vec<u8>> {
    let text: String = pem
        .lines()
        .filter(|line| !line.starts_with("-----"))
        .collect();
    let der = STANDARD.decode(text)?;
    let offset = der
        .windows(5)
        .position(|window| window == [2, 1, 1, 4, 32])
        .context("no P-256 private key")?;
    Ok(der[offset + 5..offset + 37].to_vec())
}

/// Returns the files below `directory` that contain one of the secrets.
pub(crate) fn files_containing(
    directory: &Path,
    secrets: &[&[u8]],
) -> anyhow::Result<Vec<PathBuf>> {
    let (mut paths, mut hits) = (Vec::new(), Vec::new());
    files(directory, &mut paths)?;
    for path in paths {
        if file_contains(&path, secrets)? {
            hits.push(path);
        }
    }
    Ok(hits)
}

/// Returns whether a file contains one of the secrets in any encoding, even across line breaks.
fn file_contains(path: &Path, secrets: &[&[u8]]) -> anyhow::Result<bool> {
    let bytes = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    let joined: Vec<u8> = bytes
        .iter()
        .copied()
        .filter(|byte| !matches!(byte, b'\n' | b'\r'))
        .collect();
    let needles: Vec<_> = secrets.iter().copied().flat_map(encodings).collect();
    Ok(contains(&bytes, &needles) || contains(&joined, &needles))
}

/// Writes a root certificate and key outside the cluster's directory. Returns the key's scalar.
pub(super) fn write_root(directory: &Path) -> anyhow::Result<Vec<u8>> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut parameters = rcgen::CertificateParams::new(Vec::new())?;
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    parameters.key_usages = vec![
        rcgen::KeyUsagePurpose::KeyCertSign,
        rcgen::KeyUsagePurpose::CrlSign,
    ];
    std::fs::write(
        directory.join("root.crt"),
        parameters.self_signed(&key)?.pem(),
    )?;
    std::fs::write(directory.join("root.key"), key.serialize_pem())?;
    scalar(&key.serialize_pem())
}

/// Unwraps the data key from a snapshot with the key-encryption key, as a controller does.
///
/// Implemented independently, so that the scan uses the real key rather than one the product
/// reports.
pub(super) fn data_key(snapshot: &Path, secrets: &Path) -> anyhow::Result<Vec<u8>> {
    /// A `SealedSecret` message: the name `data-key`, the 20-byte name of its wrapping key, and a
    /// blob of format, scope, nonce, 32 bytes and tag.
    const PREFIX: &[u8] = b"\x0a\x08data-key\x12\x14kek/";
    const NAME_LEN: usize = 20;
    const BLOB_LEN: usize = 1 + 16 + 12 + 32 + 16;
    let bytes = std::fs::read(snapshot)?;
    let offset = bytes
        .windows(PREFIX.len())
        .position(|window| window == PREFIX)
        .context("the snapshot contains no wrapped data key")?;
    let kek_name = offset + PREFIX.len() - b"kek/".len();
    let blob = kek_name + NAME_LEN + 2;
    let (kek_name, blob) = (
        &bytes[kek_name..kek_name + NAME_LEN],
        &bytes[blob..blob + BLOB_LEN],
    );
    let (head, sealed) = blob.split_at(1 + 16 + 12);
    let mut aad = b"maille sealed secret".to_vec();
    aad.extend_from_slice(&head[..1 + 16]);
    for text in [b"data-key".as_slice(), kek_name] {
        aad.extend_from_slice(&u32::try_from(text.len())?.to_be_bytes());
        aad.extend_from_slice(text);
    }
    let kek = std::fs::read(secrets.join("kek"))?;
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, &kek)?);
    let nonce = Nonce::try_assume_unique_for_key(&head[1 + 16..])?;
    let mut plaintext = sealed.to_vec();
    let plaintext = cipher.open_in_place(nonce, Aad::from(aad), &mut plaintext)?;
    ensure!(
        plaintext.len() == 32,
        "the data key has {} bytes",
        plaintext.len()
    );
    Ok(plaintext.to_vec())
}

#[test]
fn the_scan_finds_a_secret_in_every_encoding() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let secret = write_root(directory.path())?;
    let file = directory.path().join("form");
    for encoded in encodings(&secret) {
        std::fs::write(
            &file,
            [b"before ".as_slice(), &encoded, b" behind"].concat(),
        )?;
        ensure!(
            file_contains(&file, &[&secret])?,
            "{:?}",
            String::from_utf8_lossy(&encoded)
        );
    }
    ensure!(
        file_contains(&directory.path().join("root.key"), &[&secret])?,
        "not found in its own PEM file"
    );
    ensure!(
        !file_contains(&directory.path().join("root.crt"), &[&secret])?,
        "found in the certificate"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_file_contains_the_root_key_or_the_data_key() -> anyhow::Result<()> {
    let outside = tempfile::tempdir()?;
    let secret = write_root(outside.path())?;
    let mut cluster = Cluster::prepare(3, |config| {
        config["root"] = json!({"certificate": outside.path().join("root.crt"), "key": outside.path().join("root.key")});
        config["snapshotEvery"] = json!(20);
        config["log"] = json!({"level": "debug"});
    })
    .await?;
    for index in 0..3 {
        cluster.start_with_core_dump(index)?;
    }
    cluster.ready().await?;
    for number in 0..60 {
        cluster
            .apply(&service(&format!("s-{number}"), "a", "http").to_string())
            .await?;
    }
    cluster.token("shop", "web").await?;
    let backup = cluster.path().join("backup.snapshot");
    let saved = cluster
        .cli(&["snapshot", "save", &backup.to_string_lossy()])
        .await?;
    ensure!(saved.code == Some(0), "{saved:?}");
    cluster.converged().await?;
    // Include whatever a crash leaves behind in the scan.
    for controller in &mut cluster.controllers {
        let mut process = controller
            .process
            .take()
            .context("the controller is not running")?;
        process.signal(Signal::ABORT)?;
        process.wait_exit(Duration::from_secs(20)).await?;
    }
    let mut paths = Vec::new();
    files(cluster.path(), &mut paths)?;
    let named = |part: &str| {
        paths
            .iter()
            .any(|path| path.to_string_lossy().contains(part))
    };
    ensure!(named("backup.snapshot") && named("c1.log"), "{paths:?}");
    let data_key = data_key(&backup, &cluster.path().join("secrets"))?;
    let hits = files_containing(cluster.path(), &[&secret, &data_key])?;
    ensure!(hits.is_empty(), "a key appears in {hits:?}");
    Ok(())
}
