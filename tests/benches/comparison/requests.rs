//! The requests of the ordinary loads. They are the same for every contender and in every run.

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::http::request::Builder;
use maille_tests::gateway::HttpVersion;
use maille_tests::mesh::HOST;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::origin::{self, SITE_PREFIX};

/// The requests that one worker repeats. Their unique values far exceed an HPACK table.
const SCRIPT_LENGTH: usize = 200;
const KIB: usize = 1024;

const BROWSER_HEADERS: [(&str, &str); 11] = [
    (
        "user-agent",
        "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) \
         Chrome/140.0.0.0 Safari/537.36",
    ),
    (
        "sec-ch-ua",
        r#""Chromium";v="140", "Not=A?Brand";v="24", "Google Chrome";v="140""#,
    ),
    ("sec-ch-ua-mobile", "?0"),
    ("sec-ch-ua-platform", "\"Windows\""),
    ("sec-fetch-site", "same-origin"),
    ("sec-fetch-mode", "cors"),
    ("sec-fetch-dest", "empty"),
    ("accept", "application/json, text/plain, */*"),
    ("accept-encoding", "gzip, deflate, br, zstd"),
    ("accept-language", "en-GB,en-US;q=0.9,en;q=0.8,fr;q=0.7"),
    ("priority", "u=1, i"),
];
/// The name and length of each cookie that stays the same for one user.
const USER_COOKIES: [(&str, usize); 4] = [
    ("session", 320),
    ("csrf", 64),
    ("consent", 120),
    ("_ga", 28),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// 16 request headers of 1.4 KB in all, 12 response headers and a response body of 2 KiB.
    Browser,
    /// An API client's headers and bodies of 1 KiB. One request in four is a POST.
    Api,
    /// An API client's headers and bodies from 256 bytes to 256 KiB.
    MixedBodies,
    /// An API client's headers, and responses of 4 MiB.
    Downloads,
}

/// A request and the expected size of its response's body.
pub(super) struct Exchange {
    pub(super) request: Request<Full<Bytes>>,
    pub(super) response_size: usize,
}

impl Traffic {
    /// Builds the requests that one worker sends for a user.
    pub(super) fn script(
        self,
        version: HttpVersion,
        worker: usize,
        user: usize,
        token: Option<&str>,
    ) -> anyhow::Result<Vec<Exchange>> {
        let mut random = StdRng::seed_from_u64(user as u64);
        let cookies = USER_COOKIES.map(|(name, length)| cookie(name, length, &mut random));
        let mut random = StdRng::seed_from_u64(worker as u64);
        let mut script = Vec::new();
        for index in worker..worker + SCRIPT_LENGTH {
            let (request_size, response_size) = self.body_sizes(index);
            let (trace, span, item): (u128, u64, u32) = random.random();
            let mut request = Request::builder()
                .method(if request_size == 0 { "GET" } else { "POST" })
                .header("host", HOST)
                .header("traceparent", format!("00-{trace:032x}-{span:016x}-00"));
            let resource = format!("products/{item}?currency=EUR&size={response_size}");
            request = if self == Traffic::Browser {
                add_browser_headers(request, version, &cookies, &mut random)
                    .uri(format!("{SITE_PREFIX}{resource}"))
            } else {
                request
                    .uri(format!("/api/{resource}"))
                    .header("user-agent", "storefront/4.12.0")
                    .header("accept", "application/json")
                    .header("accept-encoding", "gzip")
            };
            if let Some(token) = token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            script.push(Exchange {
                request: request.body(origin::body(request_size))?,
                response_size,
            });
        }
        Ok(script)
    }

    /// Returns the body sizes of a request and its response. A short cycle gives slow and fast
    /// contenders the same mix.
    fn body_sizes(self, index: usize) -> (usize, usize) {
        match self {
            Traffic::Browser => (0, 2 * KIB),
            Traffic::Api if index.is_multiple_of(4) => (KIB, KIB),
            Traffic::Api => (0, KIB),
            Traffic::Downloads => (0, origin::MAX_BODY),
            // The stride spreads the large bodies over the cycle.
            Traffic::MixedBodies => match index * 7 % 20 {
                0..7 => (0, 256),
                7..12 => (0, 4 * KIB),
                12..15 => (0, 16 * KIB),
                15 => (0, 48 * KIB),
                16 => (0, 256 * KIB),
                17 | 18 => (2 * KIB, 256),
                _ => (32 * KIB, 256),
            },
        }
    }
}

fn add_browser_headers(
    mut request: Builder,
    version: HttpVersion,
    user_cookies: &[String],
    random: &mut StdRng,
) -> Builder {
    for (name, value) in BROWSER_HEADERS {
        request = request.header(name, value);
    }
    let (page, etag): (u16, u128) = random.random();
    request = request
        .header("referer", format!("https://{HOST}/shop/categories/{page}"))
        .header("if-none-match", format!("W/\"{etag:032x}\""));
    let mut cookies = user_cookies.to_vec();
    cookies.push(cookie("visit", 32, random));
    match version {
        HttpVersion::Http1 => request.header("cookie", cookies.join("; ")),
        // Browsers send a field for each cookie (RFC 9113, section 8.2.3).
        HttpVersion::Http2 => cookies
            .into_iter()
            .fold(request, |request, cookie| request.header("cookie", cookie)),
    }
}

fn cookie(name: &str, length: usize, random: &mut StdRng) -> String {
    format!("{name}={}", Alphanumeric.sample_string(random, length))
}
