#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;

fn render(text: &str, data: &Value) -> Result<String, TemplateError> {
    let mut templates = Templates::default();
    templates.add("x.yaml", text)?;
    templates.render("x.yaml", data)
}

#[test]
fn templates_render_as_in_go() {
    let data = json!({
        "Values": {
            "name": "api", "count": 3, "on": true, "off": false, "none": null, "empty": {},
            "list": ["a", "b"],
            "map": {"z": 1, "a": {"b": ["x", {"y": "1"}], "c": "yes"}},
        }
    });
    let check = |text: &str, expected: &str| {
        assert_eq!(render(text, &data).unwrap(), expected, "{text}");
    };
    // Whitespace.
    check("a  {{- 1 -}}  b", "a1b");
    check("a {{/* nothing */}} b", "a  b");
    check("a\n{{- /* a\n }} b */ -}}\n b", "ab");
    check("{{-1}}", "-1");
    // Values.
    check(
        "{{ .Values.name }}-{{ .Values.count }}-{{ .Values.on }}",
        "api-3-true",
    );
    check("{{ .Values.none }}{{ .Values.missing }}|", "|");
    check("{{ (.Values.map).z }}{{ $.Values.map.a.c }}", "1yes");
    check("{{ \"a\\nb\" }}{{ `\\n` }}", "a\nb\\n");
    // Conditionals.
    check(
        "{{ if .Values.off }}1{{ else if .Values.empty }}2{{ else }}3{{ end }}",
        "3",
    );
    check("{{ if and .Values.on (not .Values.off) }}1{{ end }}", "1");
    check("{{ or .Values.none .Values.name \"x\" }}", "api");
    check("{{ and .Values.none .Values.none.deeper }}|", "|");
    check(
        "{{ with .Values.name }}{{ . }}{{ $.Values.count }}{{ end }}",
        "api3",
    );
    check(
        "{{ with .Values.none }}1{{ else }}{{ .Values.count }}{{ end }}",
        "3",
    );
    check(
        "{{ if eq .Values.name \"x\" \"api\" }}1{{ end }}{{ ne 1 1 }}{{ lt 1 2 }}",
        "1falsetrue",
    );
    // Loops.
    check("{{ range .Values.list }}[{{ . }}]{{ end }}", "[a][b]");
    check(
        "{{ range $i, $x := .Values.list }}{{ $i }}{{ $x }}{{ end }}",
        "0a1b",
    );
    check("{{ range $k, $v := .Values.map }}{{ $k }}{{ end }}", "az");
    check("{{ range .Values.empty }}1{{ else }}none{{ end }}", "none");
    // Variables.
    check(
        "{{ $x := 1 }}{{ if true }}{{ $x = 2 }}{{ $y := 5 }}{{ end }}{{ $x }}",
        "2",
    );
    // Functions.
    check("{{ .Values.missing | default \"d\" | quote }}", "\"d\"");
    check(
        "{{ printf \"%s:%d %q 100%%!\" \"a\" 4700 \"b\" }}",
        "a:4700 \"b\" 100%!",
    );
    check(r#"{{ base "a/b.json" | trimSuffix ".json" }}"#, "b");
    check(r#"{{ base "a/b/" }} {{ base "/" }} {{ base "" }}"#, "b / .");
    check(
        r#"{{ trimSuffix "a" "baa" }} {{ trimSuffix "a" "b" }}"#,
        "ba b",
    );
    check("{{ int \"12\" }}{{ eq (int .Values.count) 3 }}", "12true");
    check(
        "a:{{ .Values.map | toYaml | nindent 2 }}",
        "a:\n  a:\n    b:\n    - x\n    - \"y\": \"1\"\n    c: \"yes\"\n  z: 1",
    );
    check("{{ toYaml \"a\\nb\\n\" | indent 2 }}", "  |\n    a\n    b");
}

#[test]
fn definitions_can_be_included_from_any_file() {
    let mut templates = Templates::default();
    templates
        .add(
            "a.yaml",
            "x: {{ include \"name\" .b | quote }}{{ template \"name\" .a }}",
        )
        .unwrap();
    templates
        .add(
            "_b.tpl",
            "{{ define \"name\" -}}\n{{ .a | default \"?\" }}\n{{- end }}",
        )
        .unwrap();
    let text = templates.render("a.yaml", &json!({"a": {"a": 1}, "b": {}}));
    assert_eq!(text.unwrap(), "x: \"?\"1");
}

#[test]
fn files_are_read_as_in_helm() {
    let data = json!({"Files": {"a/2.json": "{{ two }}", "a/1.json": "one", "a/b/3.json": "", "a/4.txt": ""}});
    let check = |text: &str, expected: &str| {
        let result = render(text, &data).unwrap_or_else(|error| error.message);
        assert_eq!(result, expected, "{text}");
    };
    check(r#"{{ .Files.Get "a/1.json" | quote }}"#, "\"one\"");
    check(r#"{{ "a/1.json" | .Files.Get }}"#, "one");
    check(
        r#"{{ range $path, $_ := .Files.Glob "a/*.json" }}[{{ $.Files.Get $path }}]{{ end }}"#,
        "[one][{{ two }}]",
    );
    check(r#"{{ if .Files.Glob "*.json" }}found{{ end }}"#, "");
    // Errors.
    check(r#"{{ .Files.Get "b" }}"#, "the chart has no file `b`");
    check("{{ .Files.Get }}", "`.Files.Get` takes one string");
    check(
        r#"{{ .Files.Lines "b" }}"#,
        "unsupported method `.Files.Lines`",
    );
    check(
        r#"{{ range .Files.Glob "a/*" }}{{ .Files.Get "b" }}{{ end }}"#,
        "`.Files` is not set here; use `$.Files`",
    );
    check(
        r#"{{ range .Files.Glob "a/*" }}{{ . }}{{ end }}"#,
        "cannot print a map; convert it with `toYaml`",
    );
    for pattern in ["a", "**.json", "a/?.*"] {
        check(
            &format!("{{{{ .Files.Glob `{pattern}` }}}}"),
            &format!("unsupported pattern `{pattern}`; use exactly one `*`"),
        );
    }
}

#[test]
fn errors_report_their_position() {
    let check = |text: &str, expected: &str| {
        let error = render(text, &json!({"a": {"b": "text"}})).unwrap_err();
        assert_eq!(error.to_string(), format!("x.yaml:{expected}"), "{text}");
    };
    check(
        "a\n é {{ .a.c.d }}",
        "2:7: `.a.c` is not set, so it has no `d`",
    );
    check("{{ .a.b.c }}", "1:4: `.a.b` is not a map, so it has no `c`");
    check("{{ lookup \"v1\" }}", "1:4: unsupported function `lookup`");
    check(
        "{{ .a.b | not 1 }}",
        "1:11: invalid arguments for `not` (2 given)",
    );
    check("{{ if .a }}x", "1:1: `if` has no `end`");
    check("x{{ end }}", "1:2: unexpected `end` or `else`");
    check("{{ .a", "1:1: unclosed action: expected `}}`");
    check("{{ $x }}", "1:4: undefined variable `$x`");
    check("{{ include \"x\" . }}", "1:4: no template defines `x`");
    check(
        "{{ include \"x.yaml\" . }}",
        "1:4: `x.yaml` includes itself recursively",
    );
    check("{{ eq 1 \"1\" }}", "1:4: 1 and \"1\" cannot be compared");
    check(
        "{{ .a }}",
        "1:4: cannot print a map; convert it with `toYaml`",
    );
    check(
        "{{ printf \"%s\" }}",
        "1:4: too few arguments for format `%s`",
    );
    check("{{ 1.5 }}", "1:4: `1.5` is not an integer");
}

#[test]
fn stack_memory_and_time_are_bounded() {
    let data = json!({"list": vec![0; 100]});
    let loops = "{{range $.list}}".repeat(6) + &"{{end}}".repeat(6);
    let doubling = r#"{{$a := "x"}}{{range .list}}{{$a = printf "%s%s" $a $a}}{{end}}"#;
    let (open, close) = ("(".repeat(39), ")".repeat(39));
    let recursive = format!(r#"{{{{ {open}include "x.yaml" .{close} }}}}"#);
    for (text, expected) in [
        (format!("{{{{ {} }}}}", "(".repeat(100_000)), "levels deep"),
        ("{{if 1}}".repeat(100_000), "levels deep"),
        (
            "{{if 1}}".to_owned() + &"{{else if 1}}".repeat(100_000),
            "levels deep",
        ),
        (r#"{{indent 9000000000000 "x"}}"#.to_owned(), "too wide"),
        (loops, "copies more than"),
        (doubling.to_owned(), "copies more than"),
        (recursive, "recursively"),
    ] {
        let message = render(&text, &data).unwrap_err().message;
        assert!(message.contains(expected), "{message}");
    }
}
