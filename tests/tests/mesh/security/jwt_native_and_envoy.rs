//! `JWTPolicy` with tokens from go-jose, counted at the application. The native test needs Go too,
//! so the whole file has `envoy` in its name.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use jiff::Timestamp;
use maille_tests::client::{self, HttpResponse};
use maille_tests::issuer::TokenIssuer;
use maille_tests::mesh::{Mesh, object, object_in, request_with_token};
use maille_tests::sidecar::SidecarKind;
use maille_tests::wait;
use serde_json::{Value, json};

for_each_kind!(only_valid_tokens_reach_the_application);

const TIMEOUT: Duration = Duration::from_secs(40);
const ROTATION_LIMIT: Duration = Duration::from_secs(2);
/// A stalled machine can miss the limit once.
const ROTATION_ATTEMPTS: usize = 3;
/// The leader's burst of refreshes, and one more for a slow run.
const MAX_REFRESHES: u64 = 4;

struct Fixture {
    mesh: Mesh,
    issuer: TokenIssuer,
    listen: SocketAddr,
    is_envoy: bool,
}

async fn only_valid_tokens_reach_the_application(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let listen = mesh.add_services("http", &[("web", "one")]).await?[0];
    let issuer = TokenIssuer::start(mesh.cluster.path()).await?;
    let fixture = Fixture {
        mesh,
        issuer,
        listen,
        is_envoy: kinds[1] == SidecarKind::Envoy,
    };
    fixture.apply_policies().await?;
    fixture.check_rotation().await?;
    fixture.check_tokens().await?;
    fixture.check_claims().await?;
    if !fixture.is_envoy {
        fixture.check_refresh_limit().await?;
    }
    fixture.check_outage().await
}

/// Sends a request in the syntax of `request`, with a token unless that is empty.
async fn send(listen: SocketAddr, line: &str, token: &str) -> anyhow::Result<HttpResponse> {
    client::send(listen, request_with_token(line, token)?).await
}

impl Fixture {
    async fn sign(&self, key: &str, changes: Value) -> anyhow::Result<String> {
        self.issuer.sign(key, &changes).await
    }

    /// Checks the status of a request, and that the application received it only if that is 200.
    async fn check(&self, line: &str, token: &str, status: u16) -> anyhow::Result<HttpResponse> {
        let before = self.mesh.application("one").attempts("counted");
        let response = send(self.listen, &format!("{line} x-key=counted"), token).await?;
        let received = self.mesh.application("one").attempts("counted") - before;
        ensure!(
            (response.status, received) == (status, u64::from(status == 200)),
            "`{line}` got {} and reached the application {received} times, expected {status}: {}",
            response.status,
            response.body
        );
        Ok(response)
    }

    async fn await_accepted(&self, token: &str) -> anyhow::Result<()> {
        wait::until("the token is accepted", TIMEOUT, async || {
            let response = send(self.listen, "GET /", token).await?;
            ensure!(
                response.status == 200,
                "{} {}",
                response.status,
                response.body
            );
            Ok::<_, anyhow::Error>(())
        })
        .await
    }

    async fn fetches(&self) -> anyhow::Result<u64> {
        Ok(self.issuer.call("/fetches", "").await?.parse()?)
    }

    /// Applies the policies. The leader fetches nothing until the settings allow the issuer.
    async fn apply_policies(&self) -> anyhow::Result<()> {
        let url = &self.issuer.url;
        let discovered = json!({
            "issuer": url, "audiences": ["web"],
            "discoveryUrl": format!("{url}/.well-known/openid-configuration"),
            // Envoy cannot report an unknown key.
            "refreshInterval": if self.is_envoy { "1s" } else { "1h" },
        });
        let keys = self.issuer.call("/keys", "").await?;
        let inline = json!({"issuer": "inline", "audiences": ["web"], "jwks": keys});
        let jwt = json!({
            "targetRef": {"name": "web"}, "issuers": [discovered, inline],
            "exempt": [{"methods": ["GET"], "paths": ["/public/*"]}],
            "claimHeaders": [{"claim": "sub", "header": "x-user"}],
        });
        let admins = json!({"action": "Deny", "rules": [{
            "from": [{"claims": [{"name": "groups", "notValues": ["admins"]}]}],
            "to": [{"paths": ["/admin"]}],
        }]});
        let settings = |networks: Value| {
            let jwt = json!({"allowedUrls": [format!("{url}/*")], "allowedNetworks": networks});
            object_in(
                "maille-system",
                "MeshSettings",
                "default",
                &json!({"jwt": jwt}),
            )
        };
        let objects = [
            settings(json!([])),
            object("JWTPolicy", "web", &jwt),
            object("AuthorizationPolicy", "admins", &admins),
        ];
        self.mesh.apply(&objects.join("\n---\n")).await?;
        wait::until_slow(
            "the status reports the loopback address",
            TIMEOUT,
            async || {
                let arguments = ["get", "jwtpolicies", "-A", "-o", "json"];
                let status = self.mesh.cluster.cli(&arguments).await?.stdout;
                ensure!(status.contains("jwt.allowedNetworks"), "{status}");
                Ok::<_, anyhow::Error>(())
            },
        )
        .await?;
        ensure!(
            self.fetches().await? == 1,
            "the leader fetched from loopback"
        );
        self.mesh.apply(&settings(json!(["127.0.0.0/8"]))).await?;
        let token = self.sign("ES256", json!({})).await?;
        self.await_accepted(&token).await
    }

    async fn check_rotation(&self) -> anyhow::Result<()> {
        let mut delays = Vec::new();
        for _ in 0..ROTATION_ATTEMPTS {
            let old = self.sign("ES256", json!({})).await?;
            self.check("GET /", &old, 200).await?;
            self.issuer.call("/rotate", "").await?;
            let new = self.sign("ES256", json!({})).await?;
            let start = Instant::now();
            self.await_accepted(&new).await?;
            let delay = start.elapsed();
            // The old token was cached. Envoy's workers get a config one after another.
            wait::until("the retired key is rejected", TIMEOUT, async || {
                self.check("GET /", &old, 401).await.map(drop)
            })
            .await?;
            if delay <= ROTATION_LIMIT {
                return Ok(());
            }
            delays.push(delay);
        }
        bail!("the rotated keys were accepted after {delays:?}")
    }

    async fn check_tokens(&self) -> anyhow::Result<()> {
        let now = Timestamp::now().as_second();
        let forbidden = if self.is_envoy { 403 } else { 401 };
        let cases = [
            ("RS256", json!({}), 200),
            ("PS256", json!({}), 200),
            ("ES256", json!({}), 200),
            ("ES384", json!({}), 200),
            ("EdDSA", json!({}), 200),
            ("RS256", json!({"iss": "inline"}), 200),
            ("RS256", json!({"exp": now - 600}), 401),
            ("RS256", json!({"nbf": now + 600}), 401),
            ("RS256", json!({"iss": "other"}), 401),
            ("RS256", json!({"aud": "other"}), forbidden),
            ("RS256", json!({"padding": "a".repeat(25_000)}), forbidden),
            ("none", json!({}), 401),
            ("confusion", json!({}), 401),
            ("swapped", json!({}), 401),
            ("forged", json!({}), 401),
        ];
        for (index, (key, changes, status)) in cases.into_iter().enumerate() {
            let (line, token) = (format!("GET /case/{index}"), self.sign(key, changes).await?);
            self.check(&line, &token, status).await?;
        }
        let challenge = self
            .check("GET /", "", 401)
            .await?
            .header("www-authenticate");
        ensure!(challenge.starts_with("Bearer"), "{challenge}");
        self.check("GET /public/a", "", 200).await?;
        self.check("PUT /public/a", "", 401).await?;
        self.check("GET /public/../a", "", 401).await?;
        self.check("GET /public/..%2Fa", "", forbidden).await?;
        Ok(())
    }

    async fn check_claims(&self) -> anyhow::Result<()> {
        let user = self.sign("ES256", json!({"groups": ["users"]})).await?;
        let admin = self
            .sign("ES256", json!({"groups": ["users", "admins"]}))
            .await?;
        self.check("GET /admin", &user, 403).await?;
        self.check("GET /admin", &admin, 200).await?;
        let forged = self.sign("forged", json!({"sub": "king"})).await?;
        for (token, expected) in [(user.as_str(), "ann"), (forged.as_str(), ""), ("", "")] {
            let response = self.check("GET /public/a x-user=king", token, 200).await?;
            let found = response.echoed()?.header("x-user");
            ensure!(
                found == expected,
                "x-user is {found:?}, expected {expected:?}"
            );
        }
        let status = if self.is_envoy { 403 } else { 200 };
        let response = self.check("GET / x_user=king", &user, status).await?;
        ensure!(!response.body.contains("king"), "{}", response.body);
        Ok(())
    }

    async fn check_refresh_limit(&self) -> anyhow::Result<()> {
        let before = self.fetches().await?;
        for _ in 0..30 {
            let token = self.sign("unknown", json!({})).await?;
            self.check("GET /", &token, 401).await?;
        }
        let refreshes = self.fetches().await? - before;
        ensure!(refreshes <= MAX_REFRESHES, "{refreshes} refreshes");
        Ok(())
    }

    async fn check_outage(self) -> anyhow::Result<()> {
        // No proxy has cached these tokens.
        let valid = self.sign("RS256", json!({"jti": "outage"})).await?;
        let forged = self.sign("forged", json!({"jti": "outage"})).await?;
        let mut mesh = self.mesh;
        self.issuer.process.kill().await?;
        mesh.cluster.kill(0).await?;
        for (token, expected) in [(&valid, 200), (&forged, 401)] {
            let status = send(self.listen, "GET / x-key=outage", token).await?.status;
            ensure!(status == expected, "got {status}, expected {expected}");
        }
        ensure!(mesh.application("one").attempts("outage") == 1);
        Ok(())
    }
}
