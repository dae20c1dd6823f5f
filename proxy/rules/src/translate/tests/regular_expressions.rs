//! Tests that regular expressions have RE2 semantics.

use super::super::strict::anchored_regex;

#[test]
fn patterns_match_as_in_re2() {
    // Pattern, a text that matches, and one that does not.
    let cases = [
        (r"\w+", "a_Z9", "é"),
        (r"\W", "é", "a"),
        (r"\d{16}", "0123456789012345", "٣123456789012345"),
        (r"\D", "٣", "3"),
        (r"\s", "\t", "\u{b}"),
        (r"\S", "\u{a0}", " "),
        (r"a\b.", "aé", "ab"),
        (r"a\B.", "ab", "aé"),
        (r"[\w-.]+", "a-b.c", "a/b"),
        (r"[^\W\d]", "a", "é"),
        (r"\w{1,255}/[^/]{1,255}", "a/é", "é/a"),
        (r"/users/{id}", "/users/{id}", "/users/7"),
        (r"a{,2}", "a{,2}", "aa"),
        (r"a{2,}b{1}", "aaab", "ab"),
        (r"\Qa.[b\E+", "a.[bb", "ax[b"),
        (r"a\Q)|", "a)|", "a"),
        (r"\<a\>", "<a>", "a"),
        (r"\101\0", "A\0", "101"),
        (r"\x{41}\x42\C", "ABx", "AB"),
        (r"[[]", "[", "]"),
        (r"[]a]", "]", "b"),
        (r"[^]a]", "b", "]"),
        (r"[a&&b~~]", "&", "c"),
        (r"[a-z&&[^b]]", "b]", "a"),
        (r"[+--]", ",", "."),
        (r"[a-]", "-", "b"),
        (r"[\x41-\x43-e]", "-", "D"),
        (r"[[:alpha:]-]+", "a-b", "1"),
        (r"\pL\p{Greek}\p{^Greek}", "éαa", "éαα"),
        (r"(?i)(?P<name>a)\z", "A", "b"),
    ];
    for (pattern, matching, other) in cases {
        let regex = anchored_regex("regex", pattern).unwrap_or_else(|error| panic!("{error}"));
        assert!(regex.is_match(matching), "{pattern} on {matching:?}");
        assert!(!regex.is_match(other), "{pattern} on {other:?}");
    }
}

#[test]
fn a_pattern_that_re2_rejects_is_rejected() {
    for pattern in ["[a", "[]", r"a\", r"(a)\1", "[b-a]", r"\p{Greek", "(?=a)"] {
        assert!(anchored_regex("regex", pattern).is_err(), "{pattern}");
    }
}
