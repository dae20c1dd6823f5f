use serde_json::json;

use super::*;

fn evaluate(template: &str) -> Result<String, String> {
    let item = |name: &str, ports: Value| {
        let labels = json!({"app.kubernetes.io/name": name});
        json!({"metadata": {"name": name, "labels": labels}, "spec": {"ports": ports}})
    };
    let list = json!({"kind": "List", "items": [
        item("api", json!([{"port": 80, "tls": false}, {"port": 443, "tls": true}])),
        item("db", json!([{"port": 5432}])),
        item("web", json!([])),
    ]});
    template.parse::<JsonPathTemplate>()?.render(&list)
}

#[test]
fn templates_select_as_in_kubectl() {
    for (template, expected) in [
        ("kind is {.kind}!", "kind is List!"),
        ("{ $.kind }", "List"),
        ("{.missing.field}", ""),
        ("{.items[*].metadata.name}", "api db web"),
        ("{.items[].metadata.name}", "api"),
        ("{.items[-1].metadata.name}", "web"),
        ("{.items[1:].metadata.name}", "db web"),
        ("{.items[:-1].metadata.name}", "api db"),
        ("{.items[::2].metadata.name}", "api web"),
        ("{.items[2,0].metadata.name}", "web api"),
        (
            "{.items[0].spec.ports[*]['port','tls']}",
            "80 443 false true",
        ),
        ("{..port}", "80 443 5432"),
        ("{.items[1].metadata.labels.*}", "db"),
        (
            r"{.items[1].metadata.labels.app\.kubernetes\.io/name}",
            "db",
        ),
        ("{.items[1].spec}", r#"{"ports":[{"port":5432}]}"#),
        (r#"{.items[?(@.metadata.name=="db")]..port}"#, "5432"),
        (
            "{.items[?(@.metadata.name != 'db')].metadata.name}",
            "api web",
        ),
        ("{..ports[?(@.port>=443)].port}", "443 5432"),
        ("{..ports[?(@.port<443)].port}", "80"),
        ("{..ports[?(@.tls==true)].port}", "443"),
        ("{..ports[?(@.tls)].port}", "80 443"),
        (
            r#"{range .items[*]}{.metadata.name}{range .spec.ports[*]}{"\t"}{.port}{end}{'\n'}{end}."#,
            "api\t80\t443\ndb\t5432\nweb\n.",
        ),
    ] {
        assert_eq!(evaluate(template).as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn errors_describe_the_problem() {
    let deep = "{range .a}".repeat(100_000);
    for (template, expected) in [
        ("", "the template is empty"),
        ("{.kind", "expected `}` at the end"),
        ("{kind}", "expected `}` before `kind}`"),
        ("{.items[x]}", "expected `]` before `x]}`"),
        ("{.items[::0]}", "must be positive"),
        ("{.items[?(@.a==b)]}", "expected a quoted string"),
        ("{\"text}", "no closing quote"),
        ("{end}", "no matching `{range}`"),
        ("{.items[3]}", "index 3 is out of bounds"),
        ("{.items[-4]}", "index -4 is out of bounds"),
        (&deep, "nests more than 32 levels"),
    ] {
        let result = evaluate(template);
        let is_expected = result.as_ref().is_err_and(|error| error.contains(expected));
        assert!(is_expected, "{expected}: {result:?}");
    }
}
