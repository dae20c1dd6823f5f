//! The CORS filter of `HTTPRoute`.

use anyhow::ensure;
use maille_tests::mesh::{Mesh, route, send_line};
use maille_tests::sidecar::SidecarKind;
use serde_json::json;

for_each_kind!(cors_headers_follow_the_filter);

const SHOP: &str = "origin=https://shop.example";
const WILDCARD: &str = "origin=https://a.b.example:8443";
const EVIL: &str = "origin=https://evil.example";
const PREFLIGHT: &str = "access-control-request-method=PUT access-control-request-headers=x-a";

/// A request and the expected `access-control-*` response headers. An empty value means absent.
type Case<'a> = (String, &'a [(&'a str, &'a str)]);

async fn cors_headers_follow_the_filter(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let listen = mesh.add_service("web", "one").await?;
    let cors = json!({
        "allowOrigins": ["https://shop.example", "https://*.example:8443"],
        "allowMethods": ["PUT", "DELETE"],
        "allowHeaders": ["*"],
        "exposeHeaders": ["x-b"],
        "allowCredentials": true,
        "maxAge": 60,
    });
    let share = json!({"set": [{"name": "x-share", "value": "50%"}]});
    let filters = json!([
        {"type": "CORS", "cors": cors},
        {"type": "ResponseHeaderModifier", "responseHeaderModifier": share},
    ]);
    let backends = json!([{"name": "web", "port": 80}]);
    let rules = json!([{"filters": filters, "backendRefs": backends}]);
    mesh.apply(&route("web", &rules)).await?;
    let before = mesh.application("one").requests();
    let no_cors = [("allow-origin", "")];
    let cases: [Case<'_>; 6] = [
        (
            format!("OPTIONS / {SHOP} {PREFLIGHT}"),
            &[
                ("allow-origin", "https://shop.example"),
                ("allow-credentials", "true"),
                ("allow-methods", "PUT, DELETE"),
                ("allow-headers", "x-a"),
                ("max-age", "60"),
            ],
        ),
        (format!("OPTIONS / {EVIL} {PREFLIGHT}"), &no_cors),
        (
            format!("GET / {SHOP}"),
            &[
                ("allow-origin", "https://shop.example"),
                ("allow-credentials", "true"),
                ("expose-headers", "x-b"),
            ],
        ),
        (
            format!("GET / {WILDCARD}"),
            &[("allow-origin", "https://a.b.example:8443")],
        ),
        (format!("GET / {EVIL}"), &no_cors),
        ("GET /".to_owned(), &no_cors),
    ];
    for (request, expected) in cases {
        let response = send_line(listen, &request).await?;
        ensure!(response.status == 200, "{request}: {}", response.status);
        for (name, value) in expected {
            let actual = response.header(&format!("access-control-{name}"));
            ensure!(actual == *value, "{request}: {name} is {actual:?}");
        }
        let share = response.header("x-share");
        ensure!(
            request.starts_with("OPTIONS") || share == "50%",
            "{request}: {share:?}"
        );
    }
    // The proxy responds to preflight requests itself.
    let reached = mesh.application("one").requests() - before;
    ensure!(reached == 4, "{reached} requests");
    Ok(())
}
