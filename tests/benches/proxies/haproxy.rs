//! HAProxy sidecars: one thread each, mTLS, and separate HTTP/1, HTTP/2 and TCP listeners.

use std::path::{Path, PathBuf};

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::PublicKeyComponents;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::Value;

use crate::certificates::{self, COMMON_NAME};
use crate::comparison::policy::{AUDIENCE, RETRIES, ROLE, RoutePolicy};
use crate::pair::{Addresses, Hop, ProxyPair};

const COMMON: &str = "
global
    nbthread 1
    maxconn 2000
    # The cipher that Envoy chooses.
    ssl-default-bind-ciphersuites TLS_AES_128_GCM_SHA256
defaults
    timeout connect 2s
    timeout client 1h
    timeout server 1h
    # The better of two random endpoints, as in Maille.
    balance random(2)
    # Idle connections must outlast the turns of the other contenders.
    default-server pool-purge-delay 1h weight 100
";
/// Speeds up large bodies but can slow small requests, so only the multiplexing variant has it.
const LARGE_BUFFERS: &str = "
global
    tune.bufsize 65536
    tune.h2.initial-window-size 1048576
";

/// Returns the path in `HAPROXY`, or else that of Debian's binary.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("HAPROXY").map_or("/usr/sbin/haproxy".into(), PathBuf::from)
}

/// Starts a client's sidecar, and a server's in front of each backend.
pub(crate) fn start(
    name: &'static str,
    multiplexes: bool,
    directory: &Path,
    backends: &[Addresses],
    policy: Option<&RoutePolicy>,
) -> anyhow::Result<ProxyPair> {
    let tls = certificates::haproxy_options(directory);
    let entry = Addresses::free();
    let mut pair = ProxyPair::new(name, entry);
    for (index, hop) in Hop::between(entry, backends, multiplexes)
        .iter()
        .enumerate()
    {
        let rules = match policy {
            Some(_) if hop.is_client => {
                format!("retries {RETRIES}\nretry-on conn-failure empty-response 503")
            }
            Some(policy) => policy_rules(&directory.join(format!("{name}-issuer.pem")), policy)?,
            None => String::new(),
        };
        let file = directory.join(format!("{name}-{index}.cfg"));
        std::fs::write(&file, config(hop, &tls, &rules))?;
        pair.spawn(&program(), &["-db", "-f", &file.to_string_lossy()])?;
    }
    Ok(pair)
}

fn config(hop: &Hop, tls: &str, http_rules: &str) -> String {
    let buffers = if hop.multiplexes { LARGE_BUFFERS } else { "" };
    let mut config = [buffers, COMMON].concat();
    let tls_h2 = format!("{tls} alpn h2");
    for (name, listen, upstreams) in hop.protocols() {
        let local = if name == "grpc" { "proto h2" } else { "" };
        let mesh = if hop.has_http2_link(name) {
            tls_h2.as_str()
        } else {
            tls
        };
        let (bind, server) = if hop.is_client {
            (local, mesh)
        } else {
            (mesh, local)
        };
        config += &format!("listen {name}\nbind {listen} {bind}\n");
        if name != "tcp" {
            config += &format!("mode http\nhttp-reuse always\n{http_rules}\n");
        }
        for (index, upstream) in upstreams.iter().enumerate() {
            config += &format!("server s{index} {upstream} {server}\n");
        }
    }
    config
}

/// Returns the rules of a server's sidecar. HAProxy has no cache of verified tokens, so a stick
/// table maps their hashes to their expiry. Version 2.6 cannot match a URI SAN, so the client's
/// identity is its common name.
fn policy_rules(key: &Path, policy: &RoutePolicy) -> anyhow::Result<String> {
    std::fs::write(key, public_key_pem(&policy.jwk)?)?;
    let (key, issuer) = (key.display(), &policy.issuer.url);
    Ok(format!(
        r#"
stick-table type binary len 32 size 1k expire 1h store gpt0
acl cached sc_get_gpt0(0) gt 0
acl signed http_auth_bearer,jwt_verify(RS256,"{key}") -m int 1
acl issuer http_auth_bearer,jwt_payload_query('$.iss') -m str {issuer}
acl audience http_auth_bearer,jwt_payload_query('$.aud') -m str {AUDIENCE}
acl role http_auth_bearer,jwt_payload_query('$.role') -m str {ROLE}
acl client ssl_c_s_dn(CN) -m str {COMMON_NAME}
http-request track-sc0 http_auth_bearer,sha2
http-request deny deny_status 401 unless cached || signed issuer audience role
http-request sc-set-gpt0(0) http_auth_bearer,jwt_payload_query('$.exp','int') unless cached
http-request set-var(txn.now) date
http-request deny deny_status 401 unless {{ sc_get_gpt0(0),sub(txn.now) gt 0 }}
http-request deny unless client {{ method GET POST }} {{ path_beg /api/ }}
"#
    ))
}

fn public_key_pem(jwk: &Value) -> anyhow::Result<String> {
    let decode = |name: &str| BASE64_URL_SAFE_NO_PAD.decode(jwk[name].as_str().unwrap_or_default());
    let (n, e) = (decode("n")?, decode("e")?);
    let der = PublicKeyComponents { n, e }.as_der()?;
    let mut pem = "-----BEGIN PUBLIC KEY-----\n".to_owned();
    for line in der.as_ref().chunks(48) {
        pem += &(BASE64_STANDARD.encode(line) + "\n");
    }
    Ok(pem + "-----END PUBLIC KEY-----\n")
}
