//! Removes credentials from text that no allow-list can describe: logs, messages and URLs.

use std::ops::Range;

use aho_corasick::{AhoCorasick, MatchKind};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use cli_core::failure::{FailureContext, Outcome};
use regex::Regex;
use serde_json::Value;
use xds_api::allow_list::REDACTED;

/// Each match is replaced, apart from its groups `before` and `after`.
const PATTERNS: [&str; 13] = [
    r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?)(-----END [A-Z ]*-----|\z)",
    // Join tokens, JWTs and Vault's tokens.
    r"(maille1\.|eyJ|hv[sbr]\.)[A-Za-z0-9_.=-]{12,}",
    // A URL's credentials, and its query.
    r#"(?<before>://)[^\s/"]+(?<after>@)"#,
    r#"(?<before>[^\s(]\?)[^\s"`]+"#,
    r#"(?i)(?<before>(authorization|cookie)[\\"']*[:=] *)[^\n]+"#,
    r"(?<before>(?i:bearer) |Basic )[A-Za-z0-9+/_.=~-]{8,}",
    // `secret=shop/tls` names a Secret, so an unprefixed `secret` has its own rule.
    r#"(?ix)(?<before>(token|passw(or)?d|hmac|[a-z_-]secret|(secret|role)[_-]?id
        |(api|access|secret)[_-]?key)(=|\\?["']:\ ?))("(\\.|[^"\n])*"|\S+)"#,
    r#"(?i)(?<before>secret(=|\\?": ?)\\?"?|(token|secret|key): "?)[^\s/"]{8,}(?<after>[\s"]|\z)"#,
    r"(?i)(?<before>(password|roleid): )\S+",
    // A validation error quotes a value, whose object may be deleted or in another namespace.
    r"(?ix)(?<before>(header|queryparam|claim|rewrite|redirect|annotation|regex|regular\ expr)
        [^`\n]*`)[^\n]+(?<after>`)",
    r#"(?x)(?<before>[`"])[^\n]+
        (?<after>[`"]\ (is\ not\ a\ valid\ (header|regular)|cannot\ be\ translated))"#,
    // A parser's error quotes the lines around its position.
    r"(?m)(?<before>(^|\s)[0-9]+ \| ).+",
    // Hashes of passwords.
    r"\$(2[abxy]|apr1|[156])\$\S+",
];
/// Text that could be 128 bits or more in base64 or hex.
const ENCODED: &str = "[A-Za-z0-9+/_-]{22,}";
/// Parts of it that are in one case: hex, base32 and UUIDs.
const SINGLE_CASE: &str = "[0-9a-z]{26,}|[0-9A-Z]{26,}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}";
/// Fields with public digests and identifiers, which look like keys.
const DIGEST_FIELDS: [&str; 7] = [
    "sha256",
    "meshHash",
    "clusterId",
    "image",
    "imageID",
    "gitCommit",
    "version_info",
];

/// The compiled patterns, and the values that were withheld from documents.
pub(super) struct Scrubber {
    known: AhoCorasick,
    patterns: Vec<Regex>,
    encoded: Regex,
    single_case: Regex,
}

impl Scrubber {
    pub(super) fn new<'a>(secrets: impl Iterator<Item = &'a String>) -> Outcome<Scrubber> {
        let context = "cannot prepare the removal of secrets";
        let spellings = secrets.flat_map(|secret| {
            let escape = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"");
            let escaped = escape(secret);
            [
                secret.clone(),
                escape(&escaped),
                escaped,
                STANDARD_NO_PAD.encode(secret),
                hex::encode(secret),
            ]
        });
        let known = AhoCorasick::builder()
            .match_kind(MatchKind::LeftmostLongest)
            .build(spellings);
        let compile = |pattern: &str| Regex::new(pattern).context(context);
        Ok(Scrubber {
            known: known.context(context)?,
            patterns: PATTERNS.into_iter().map(compile).collect::<Outcome<_>>()?,
            encoded: compile(ENCODED)?,
            single_case: compile(SINGLE_CASE)?,
        })
    }

    pub(super) fn text(&self, text: &str) -> String {
        let mut ranges = self.find_secrets(text);
        ranges.sort_by_key(|range| range.start);
        let (mut scrubbed, mut end) = (String::new(), 0);
        for range in ranges {
            if range.start >= end {
                scrubbed.push_str(&text[end..range.start]);
                scrubbed.push_str(REDACTED);
            }
            end = end.max(range.end);
        }
        scrubbed + &text[end..]
    }

    /// Applies every rule to the original text, so that none removes a keyword that another needs.
    fn find_secrets(&self, text: &str) -> Vec<Range<usize>> {
        let mut ranges: Vec<_> = self.known.find_iter(text).map(|it| it.range()).collect();
        for pattern in self.patterns.iter().filter(|it| it.is_match(text)) {
            for found in pattern.captures_iter(text) {
                let whole = found.get(0).expect("group 0 is the match");
                let start = found.name("before").map_or(whole.start(), |it| it.end());
                ranges.push(start..found.name("after").map_or(whole.end(), |it| it.start()));
            }
        }
        let mixed = self
            .encoded
            .find_iter(text)
            .filter(|it| is_random(it.as_str()));
        let single = self.single_case.find_iter(text);
        let single = single.filter(|it| it.as_str().bytes().any(|byte| byte.is_ascii_digit()));
        ranges.extend(mixed.chain(single).map(|it| it.range()));
        ranges
    }

    pub(super) fn json(&self, value: &mut Value) {
        match value {
            Value::String(text) if text != REDACTED => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.json(item)),
            Value::Object(fields) => {
                for (key, value) in fields {
                    if !DIGEST_FIELDS.contains(&key.as_str()) {
                        self.json(value);
                    }
                }
            }
            _ => {}
        }
    }
}

/// Tells base64, of which two fifths are capitals, from paths and names such as `NoMatchingParent`.
fn is_random(text: &str) -> bool {
    let count = |class: fn(&u8) -> bool| text.bytes().filter(class).count();
    let share = if count(u8::is_ascii_digit) > 0 { 6 } else { 3 };
    count(u8::is_ascii_lowercase) > 0 && count(u8::is_ascii_uppercase) * share >= text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        let scrubber = Scrubber::new(["open \"sesame", "Authorization"].map(str::to_owned).iter())
            .expect("valid patterns");
        assert_eq!(scrubber.text(text).replace(REDACTED, "#"), expected);
    }

    #[test]
    fn credentials_are_removed() {
        check(
            "a -----BEGIN EC PRIVATE KEY-----\nb\n-----END EC PRIVATE KEY----- c",
            "a # c",
        );
        check("a -----BEGIN PRIVATE KEY-----\ntruncated", "a #");
        check(
            "got eyJhbGciOiJub25lIn0.e30.c2ln, maille1.abcdefghijklmn",
            "got #, #",
        );
        check(
            "https://ann:p@ss@idp/keys?k=v&l=w failed",
            "https://#@idp/keys?# failed",
        );
        check("Cookie: a=b; c=d\nnext", "Cookie: #\nnext");
        check(
            r#"password="a b" client_secret=c port=1"#,
            "password=# client_secret=# port=1",
        );
        check(r#"{"token": "a", "b": 1}"#, r#"{"token": #, "b": 1}"#);
        check("Authorization: Token a", "#: #");
        check(
            "secret=hunter2222 password: a/b failed",
            "secret=# password: # failed",
        );
        check(r#"{"secret": "hunter2222"}"#, r##"{"secret": "#"}"##);
        check(
            "headers[0].value: `a`b` is invalid",
            "headers[0].value: `#` is invalid",
        );
        check(
            "mfrggzdfmztwq2lknnwg23tpobyxe 841771dc-11c9-bbc7-bcac-6a3945a69cd9",
            "# #",
        );
        check(
            "`a(` is not a valid regular expression",
            "`#` is not a valid regular expression",
        );
        check(
            "`set $a b` cannot be translated",
            "`#` cannot be translated",
        );
        check("x-api-key: abcdefghi", "x-api-key: #");
        check(" 4 |   pin: 1234", " 4 | #");
        check(r#"`open "sesame` or "open \"sesame""#, "`#` or \"#\"");
        check(
            "a q83vEjRWeJCrze8SNFZ4kA b 00112233445566778899aabbccddeeff",
            "a # b #",
        );
    }

    #[test]
    fn diagnostics_are_kept() {
        for text in [
            "spiffe://cluster.local/ns/shop/sa/web shop/web-5b7f5657f6-xbjjw:8080",
            "cannot read /etc/token (permission denied) secret=payments/tls",
            "NoMatchingListenerHostname KUBERNETES_SERVICE_PORT_443 2027-01-01T09:00:00Z",
        ] {
            check(text, text);
        }
    }
}
