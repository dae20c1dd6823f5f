#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::{Notation::*, *};

#[test]
fn arguments_are_read_as_helm_reads_them() {
    for (notation, argument, expected) in [
        (Typed, "a.b=c", json!({"a": {"old": 1, "b": "c"}})),
        (
            Typed,
            "a=1,b=007,c=true,d=null,e=",
            json!({"a": 1, "b": "007", "c": true, "d": null, "e": ""}),
        ),
        (
            Typed,
            "a=True,b=NULL,c=0,d=-5,e=1.5,",
            json!({"a": true, "b": null, "c": 0, "d": -5, "e": "1.5"}),
        ),
        (
            Typed,
            r"a.x\.y/z=1\,2,a.old=x=y",
            json!({"a": {"old": "x=y", "x.y/z": "1,2"}}),
        ),
        (Typed, "a={x,2},b={}", json!({"a": ["x", 2], "b": []})),
        (
            Typed,
            "a[1].b=x,c[0][1]=y",
            json!({"a": [null, {"b": "x"}], "c": [[null, "y"]]}),
        ),
        (
            Typed,
            "a=x{y,b=x}y,c=2",
            json!({"a": "x{y", "b": "x}y", "c": 2}),
        ),
        (Typed, r"a=\{x,b=2", json!({"a": "{x", "b": 2})),
        (Text, "a=1,b={true}", json!({"a": "1", "b": ["true"]})),
        (
            Json,
            r#"a={"b": [1, "x,y"]} ,c[0]=1.5,d="#,
            json!({"a": {"b": [1, "x,y"]}, "c": [1.5], "d": null}),
        ),
        (Json, r#"{"a": {"b": 2}}"#, json!({"a": {"old": 1, "b": 2}})),
    ] {
        let mut values = json!({"a": {"old": 1}});
        apply(&mut values, argument, notation).unwrap();
        assert_eq!(values, expected, "{argument}");
    }
}

#[test]
fn malformed_arguments_are_rejected() {
    let deep = "a.".repeat(DEPTH_LIMIT) + "a=1";
    for (notation, argument, expected) in [
        (Typed, "a.b", "`a.b` has no `=`"),
        (Typed, "a,b=1", "`a` has no `=`"),
        (Typed, "a..b=1", "the path contains an empty key"),
        (Typed, "a[x]=1", "`[x]` is not a valid list index"),
        (Typed, "a[0=1", "a list index has no closing `]`"),
        (
            Typed,
            "a[4000000000]=1",
            "`[4000000000]` is not a valid list index",
        ),
        (
            Typed,
            "a={x,b=2",
            "the value of `a` starts a list that has no closing `}`",
        ),
        (
            Typed,
            "a={x}}",
            "the value of `a` is followed by more text; expected a comma",
        ),
        (Typed, deep.as_str(), "the path has more than 30 levels"),
        (
            Json,
            "a=x",
            "the value of `a` is not valid JSON: expected value at line 1 column 1",
        ),
    ] {
        let error = apply(&mut json!({}), argument, notation).unwrap_err();
        assert_eq!(error, expected);
    }
}
