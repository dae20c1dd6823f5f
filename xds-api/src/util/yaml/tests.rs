#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::*;

fn parse_all(text: &str) -> Result<Vec<Json>, Error> {
    parse(text, &mut Budget::for_input(text.len()))
        .map(|document| Ok(document?.into_node()?.to_json()))
        .collect()
}

#[test]
fn line_ends_make_no_difference() {
    let expected = vec![json!({"a": "é😀", "b": "x\ny\n"}), json!({"c": 1})];
    for line_end in ["\n", "\r\n", "\r"] {
        let text = "a: é😀 # comment\nb: |\n  x\n  y\n---\nc: 1\n".replace('\n', line_end);
        assert_eq!(parse_all(&text).unwrap(), expected, "{text:?}");
    }
}

#[test]
fn the_remains_of_concatenated_files_are_errors() {
    for text in ["a: 1\n\u{feff}b: 2\n", "a: 1\n\u{1a}", "a: b\u{1a}"] {
        assert!(parse_all(text).is_err(), "{text:?}");
    }
}

#[test]
fn an_omitted_value_differs_from_an_explicit_null() {
    let root = parse_one("a:\nb: # comment\nc: {d: }\ne: null\nf: ~\ng: ''\nh:").unwrap();
    let entries = root
        .entries()
        .iter()
        .chain(root.get("c").unwrap().entries());
    let omitted = entries.filter(|(_, node)| node.is_omitted());
    let names = Vec::from_iter(omitted.map(|(key, _)| key.name.as_str()));
    assert_eq!(names, ["a", "b", "h", "d"]);
}

#[test]
fn document_separators_make_no_difference() {
    for text in [
        "a: 1\n---\nb: 2",
        "---\n---\na: 1\n--- # next\n# nothing\n---\nb: 2\n---\n",
        "%YAML 1.1\n---\na: 1\n...\n--- {b: 2}\n...\n",
        "{\"a\": 1}\n{\n\t\"b\": 2\n}\n",
        "{\"a\":1}{\"b\":2}",
    ] {
        let expected = [json!({"a": 1}), json!({"b": 2})];
        assert_eq!(parse_all(text).unwrap(), expected, "{text}");
    }
    let single = parse_one("---\na: 1\n---\n# end\n").unwrap();
    assert_eq!(single.to_json(), json!({"a": 1}));
    assert!(parse_one("# nothing\n").unwrap().is_null());
}

#[test]
fn values_resolve_as_in_kubectl() {
    for (text, expected) in [
        (
            "[~, null, '', True, yes, 'yes', off]",
            json!([null, null, "", true, true, "yes", false]),
        ),
        (
            "[0, -7, 0644, 0x1f, 1_000, 1.5, 1e3]",
            json!([0, -7, 420, 31, 1000, 1.5, 1000.0]),
        ),
        (
            "[1.5s, 10.0.0.1, 80-8080, -inf, 1e999]",
            json!(["1.5s", "10.0.0.1", "80-8080", "-inf", "1e999"]),
        ),
        ("[!!str 1, !!int '2', !!binary aGk=]", json!(["1", 2, "hi"])),
        (r#"["\ud83d\ude00\/"]"#, json!(["😀/"])),
        (
            "{on: 1, 80: 2, true: 3}",
            json!({"on": 1, "80": 2, "true": 3}),
        ),
        (
            "[&a {p: 1, q: 1}, &b {<<: *a, q: 2, r: 2}, {p: 3, <<: [*b, {r: 4, s: 4}]}, {'<<': 5}]",
            json!([
                {"p": 1, "q": 1},
                {"p": 1, "q": 2, "r": 2},
                {"p": 3, "q": 2, "r": 2, "s": 4},
                {"<<": 5},
            ]),
        ),
    ] {
        assert_eq!(parse_one(text).unwrap().to_json(), expected, "{text}");
    }
}

#[test]
fn errors_give_the_line_and_never_quote_a_value() {
    for (text, line, expected) in [
        ("a: 1\nb: SECRET: x", 2, "mapping values are not allowed"),
        ("a:\u{a0}1\nb: 2", 2, "line 1 has a no-break space"),
        ("a: 1\nb: !SECRET", 2, "unsupported YAML tag"),
        ("a: SECRET\na: SECRET", 2, "duplicate key `a`"),
        ("a: SECRET\n---\nb: 1", 3, "a second document"),
        ("{\"a\": 1}\n\n{\"b\": \"SECRET\"}", 3, "a second document"),
        ("a: {{ SECRET }}", 1, "render it first"),
        ("<<: SECRET", 1, "merge key"),
        (
            "a: &a [*a]",
            1,
            "an alias refers to a value that contains it",
        ),
    ] {
        let error = parse_one(text).unwrap_err();
        let message = error.to_string();
        assert_eq!(error.position.line, line, "{text}");
        assert!(message.contains(expected), "{text}: {message}");
        assert!(!message.contains("SECRET"), "{message}");
    }
}

#[test]
fn the_budget_covers_all_documents_together() {
    let ten = |item: &str| [item; 10].join(",");
    let (a, b, c) = (ten("x"), ten("*a"), ten("*b"));
    let document = format!("---\n[&a [{a}], &b [{b}], &c [{c}], {}]\n", ten("*c"));
    assert_eq!(parse_all(&document).unwrap().len(), 1);
    let error = parse_all(&document.repeat(300)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::TooLarge);
    let large = format!("[&a {}, {}]", "x".repeat(100_000), ["*a"; 1000].join(","));
    assert_eq!(parse_all(&large).unwrap_err().kind, ErrorKind::TooLarge);
}

#[test]
fn nesting_is_limited_even_through_aliases() {
    let nested = |depth: usize, inner: &str| "[".repeat(depth) + inner + &"]".repeat(depth);
    assert!(parse_one(&nested(MAX_DEPTH, "x")).is_ok());
    let through_alias = format!("[&a {}, {}]", nested(60, "x"), nested(60, "*a"));
    for text in [nested(MAX_DEPTH + 1, "x"), through_alias] {
        assert_eq!(parse_one(&text).unwrap_err().kind, ErrorKind::TooDeep);
    }
}

proptest! {
    #[test]
    fn no_input_panics(
        bytes in any::<Vec<u8>>(),
        text in "([-:,?#|>'\"!é \n\r\\[\\]{}]|&a |\\*a |<<: |---\n|0x|[a-c01]){0,60}",
    ) {
        let _ = (parse_all(&String::from_utf8_lossy(&bytes)), parse_all(&text));
    }
}
