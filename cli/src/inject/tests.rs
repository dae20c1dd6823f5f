#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;

/// Checks that injection is idempotent, and that uninjecting restores the original text.
fn check(before: &str, after: &str) {
    let (injected, results) = rewrite(before, InjectAction::Inject).unwrap();
    assert_eq!(injected, after);
    assert!(
        results.iter().any(|one| one.skipped.is_none()),
        "{results:?}"
    );
    serde_saphyr::from_multiple::<serde_json::Value>(&injected).unwrap();
    let (again, results) = rewrite(&injected, InjectAction::Inject).unwrap();
    assert_eq!(again, injected);
    assert!(
        results.iter().all(|one| one.skipped.is_some()),
        "{results:?}"
    );
    let (restored, _) = rewrite(&injected, InjectAction::Uninject).unwrap();
    assert_eq!(restored, before);
}

#[test]
fn a_deployment_keeps_its_comments_and_its_order() {
    check(
        "# Ours.\nkind: Deployment\nmetadata: {name: web}\nspec:\n  template:\n    metadata: # of pods\n      # The selector.\n      labels:\n        app: web\n    spec:\n      containers: []\n---\nkind: Service\n",
        "# Ours.\nkind: Deployment\nmetadata: {name: web}\nspec:\n  template:\n    metadata: # of pods\n      # The selector.\n      annotations:\n        maille.dev/inject: enabled\n      labels:\n        app: web\n    spec:\n      containers: []\n---\nkind: Service\n",
    );
}

#[test]
fn existing_annotations_map_is_reused() {
    check(
        "kind: Pod\nmetadata:\n    name: a\n    annotations:\n        x: y # why\nspec: {}",
        "kind: Pod\nmetadata:\n    name: a\n    annotations:\n        maille.dev/inject: enabled\n        x: y # why\nspec: {}",
    );
}

#[test]
fn a_template_without_metadata_gets_some() {
    check(
        "kind: Job\nspec:\n  template:\n    spec: {}\n",
        "kind: Job\nspec:\n  template:\n    metadata:\n      annotations:\n        maille.dev/inject: enabled\n    spec: {}\n",
    );
}

#[test]
fn every_object_of_a_list_is_injected() {
    check(
        "apiVersion: v1\nitems:\n- kind: Namespace\n  metadata:\n    name: a\n- metadata:\n    name: b\n  kind: Namespace\nkind: List\n",
        "apiVersion: v1\nitems:\n- kind: Namespace\n  metadata:\n    annotations:\n      maille.dev/inject: enabled\n    name: a\n- metadata:\n    annotations:\n      maille.dev/inject: enabled\n    name: b\n  kind: Namespace\nkind: List\n",
    );
}

#[test]
fn json_stays_json() {
    check(
        r#"{"kind": "Pod", "metadata": {"name": "a"}}"#,
        r#"{"kind": "Pod", "metadata": {"annotations": {"maille.dev/inject": "enabled"}, "name": "a"}}"#,
    );
    check(
        "{\n  \"kind\": \"Namespace\",\n  \"metadata\": {\n    \"name\": \"a\"\n  }\n}\n",
        "{\n  \"kind\": \"Namespace\",\n  \"metadata\": {\n    \"annotations\": {\"maille.dev/inject\": \"enabled\"},\n    \"name\": \"a\"\n  }\n}\n",
    );
}

#[test]
fn empty_annotations_are_filled_in() {
    let injected = |text: &str| rewrite(text, InjectAction::Inject).unwrap().0;
    check(
        "kind: Pod\nmetadata:\n  annotations: {}\n",
        "kind: Pod\nmetadata:\n  annotations: {\"maille.dev/inject\": \"enabled\"}\n",
    );
    let expected =
        "kind: Pod\nmetadata:\n  annotations: {\"maille.dev/inject\": \"enabled\"}\n  name: a\n";
    assert_eq!(
        injected("kind: Pod\nmetadata:\n  annotations:\n  name: a\n"),
        expected
    );
    assert_eq!(
        injected("kind: Pod\nmetadata:\n  annotations: null\n  name: a\n"),
        expected
    );
    let other = "kind: Pod\nmetadata:\n  annotations:\n    maille.dev/inject: \"\"\n";
    assert_eq!(injected(other), other.replace("\"\"", "\"enabled\""));
}

#[test]
fn skipped_objects_report_a_reason() {
    let check = |text: &str, object: &str, reason: &str| {
        let (same, results) = rewrite(text, InjectAction::Inject).unwrap();
        assert_eq!(same, text);
        assert_eq!(results[0].object, object);
        assert!(results[0].skipped.unwrap().contains(reason), "{results:?}");
    };
    check("kind: Service\nmetadata: {name: a}", "service/a", "no pods");
    check("kind: Deployment\n", "deployment/?", "no pod template");
    check(
        "kind: Pod\nspec: {hostNetwork: true}",
        "pod/?",
        "uses hostNetwork",
    );
    check(
        "kind: Pod\nmetadata: {annotations: {maille.dev/inject: disabled}}",
        "pod/?",
        "is set to disabled",
    );
    check("kind: Pod\nmetadata: [a]", "pod/?", "not a map");
    let disabled = "kind: Pod\nmetadata:\n  annotations:\n    maille.dev/inject: disabled\n";
    assert_eq!(
        rewrite(disabled, InjectAction::Uninject).unwrap().0,
        disabled
    );
    assert!(rewrite("a: b: c", InjectAction::Inject).is_err());
}

fn parse(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

#[test]
fn aliases_and_merge_keys_keep_their_meaning() {
    let team = json!({"team": "shop"});
    for text in [
        "metadata: &m\n  annotations:\n    team: shop\nspec:\n  template:\n    metadata:\n      <<: *m\n      labels: {}\n",
        "metadata: &m {annotations: {team: shop}}\nspec: {template: {metadata: *m}}\n",
        "metadata: {annotations: &a {team: shop}}\nspec: {template: {metadata: {annotations: *a}}}\n",
        "metadata: {annotations: &a {team: shop}}\nspec: {template: {metadata: {annotations: {<<: *a}}}}\n",
        "spec:\n  template:\n    metadata: &m\n      annotations:\n        team: shop\nmetadata: *m\n",
        "metadata: &m {annotations: {team: shop}}\nx: &t {metadata: {<<: [{a: 1}, *m]}}\nspec: {template: {<<: *t}}\n",
    ] {
        let text = format!("# Kept.\nkind: Deployment\n{text}");
        let (injected, _) = rewrite(&text, InjectAction::Inject).unwrap();
        assert!(injected.starts_with("# Kept.\n"), "{injected}");
        let object = parse(&injected);
        assert_eq!(object["metadata"]["annotations"], team, "{injected}");
        assert_eq!(
            object["spec"]["template"]["metadata"]["annotations"],
            json!({"team": "shop", INJECT_KEY: "enabled"}),
            "{injected}"
        );
        let (restored, _) = rewrite(&injected, InjectAction::Uninject).unwrap();
        assert_eq!(parse(&restored), parse(&text), "{restored}");
    }
}

#[test]
fn unrelated_aliases_stay_as_they_are() {
    check(
        "kind: Pod\nmetadata:\n  labels: &l {a: b}\nspec:\n  nodeSelector: *l\n",
        "kind: Pod\nmetadata:\n  annotations:\n    maille.dev/inject: enabled\n  labels: &l {a: b}\nspec:\n  nodeSelector: *l\n",
    );
}

#[test]
fn uninject_does_not_uncover_merged_annotations() {
    let text = "x: &m {annotations: {a: b}}\nkind: Pod\nmetadata:\n  <<: *m\n  annotations:\n    maille.dev/inject: enabled\n";
    let (restored, _) = rewrite(text, InjectAction::Uninject).unwrap();
    assert_eq!(parse(&restored)["metadata"], json!({"annotations": null}));
}

#[test]
fn an_edit_that_would_change_the_meaning_is_rejected() {
    // The new entry would take over the anchor of the first key.
    let text = "kind: Pod\nmetadata:\n  &k name: a\nx: *k\n";
    assert!(matches!(
        rewrite(text, InjectAction::Inject),
        Err(InjectError::Unsafe)
    ));
}

#[test]
fn every_pod_template_of_any_kind_is_injected() {
    let template = json!({"spec": {"containers": []}});
    let spec = json!({"leaderTemplate": template, "jobs": [{"template": template}]});
    let text = json!({"kind": "Custom", "spec": spec}).to_string();
    let spec = &parse(&rewrite(&text, InjectAction::Inject).unwrap().0)["spec"];
    for template in [&spec["leaderTemplate"], &spec["jobs"][0]["template"]] {
        assert_eq!(template["metadata"]["annotations"][INJECT_KEY], "enabled");
    }
}

proptest::proptest! {
    #[test]
    fn arbitrary_input_does_not_panic(
        rest in "(\n|\n  |\n    |metadata: |annotations: |maille.dev/inject: |&a |\\*a |<<: |[{}\\[\\],?|é]){0,14}",
    ) {
        for action in [InjectAction::Inject, InjectAction::Uninject] {
            let _ = rewrite(&format!("kind: Pod\nmetadata: {rest}"), action);
        }
    }
}

#[test]
fn a_file_with_cr_line_ends_is_edited() {
    let text = "kind: Pod\nmetadata:\n  name: a\nspec:\n  containers: []\n";
    let edit = |text: &str| rewrite(text, InjectAction::Inject).unwrap().0;
    assert_eq!(edit(&text.replace('\n', "\r")), edit(text));
}
