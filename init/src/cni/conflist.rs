//! Adds the plugin to a CNI configuration list, or removes it. Pure. Preserves all other bytes.

use std::ops::Range;

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

use super::request::ANNOTATIONS;

/// The plugin's type and file name.
pub(super) const PLUGIN: &str = "maille-cni";

/// Appends the plugin, so that it runs after the pod has its addresses. Does not move an existing
/// entry, or it would compete forever with another plugin that wants to be last. Returns `None` if
/// the text is not a plugin list.
pub(super) fn add_plugin(list: &str) -> Option<String> {
    let entry = format!(r#"{{"type": "{PLUGIN}", "capabilities": {{"{ANNOTATIONS}": true}}}}"#);
    let parse = |plugin: &str| serde_json::from_str::<Value>(plugin).ok();
    let mut chained = plugin_spans(list)?.into_iter().skip(1);
    if chained.any(|span| parse(&list[span]) == parse(&entry)) {
        return Some(list.to_owned());
    }
    let list = remove_plugin(list)?;
    let end = plugin_spans(&list)?.last()?.end;
    Some(format!("{}, {entry}{}", &list[..end], &list[end..]))
}

/// Returns the type of the first plugin.
pub(super) fn first_plugin_type(list: &str) -> Option<String> {
    let list: Value = serde_json::from_str(list).ok()?;
    let first = list["plugins"][0]["type"].as_str()?;
    Some(first.to_owned())
}

/// Removes the plugin from a list.
pub(super) fn remove_plugin(list: &str) -> Option<String> {
    let plugins = plugin_spans(list)?;
    let is_maille = |span: &Range<usize>| {
        let plugin = serde_json::from_str::<Value>(&list[span.clone()]);
        plugin.is_ok_and(|plugin| plugin["type"] == PLUGIN)
    };
    let entry = plugins.windows(2).find(|pair| is_maille(&pair[1]));
    Some(match entry {
        Some(pair) => format!("{}{}", &list[..pair[0].end], &list[pair[1].end..]),
        None => list.to_owned(),
    })
}

/// Wraps a single-plugin configuration in a list, as runtimes do. Returns `None` if it is invalid.
pub(super) fn wrap_in_list(plugin: &str) -> Option<String> {
    let config: Value = serde_json::from_str(plugin).ok()?;
    let fields = ["type", "cniVersion", "name"].map(|field| &config[field]);
    let [_, version, name] = fields;
    let plugin = plugin.trim();
    let list = format!(r#"{{"cniVersion": {version}, "name": {name}, "plugins": [{plugin}]}}"#);
    fields.iter().all(|field| field.is_string()).then_some(list)
}

/// Returns the byte range of each plugin in a list.
fn plugin_spans(list: &str) -> Option<Vec<Range<usize>>> {
    serde_json::from_str::<IgnoredAny>(list).ok()?;
    let fields = item_spans(list, list.find('{')?);
    let mut fields = fields.as_chunks().0.iter();
    let [_, value] = fields.find(|[key, _]| &list[key.clone()] == r#""plugins""#)?;
    Some(item_spans(list, value.start))
}

/// Returns the byte ranges of the items of the array or object at `offset`. Keys count as items.
fn item_spans(text: &str, offset: usize) -> Vec<Range<usize>> {
    let is_separator = |c: char| c.is_whitespace() || c == ',' || c == ':';
    let (mut found, mut offset) = (Vec::new(), offset + 1);
    loop {
        let rest = text[offset..].trim_start_matches(is_separator);
        let start = text.len() - rest.len();
        let mut values = Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        // The closing bracket does not parse as a value.
        let Some(Ok(_)) = values.next() else {
            return found;
        };
        offset = start + values.byte_offset();
        found.push(start..offset);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Returns an irregularly formatted list, with `suffix` after the last plugin.
    fn network(suffix: &str) -> String {
        format!(
            "{{\n\t\"name\" : \"a \\\"plugins\\\" ]\",\"cniVersion\":\"1.0.0\",\n  \"plugins\": [\n    {{\"type\": \"calico\", \"mtu\": 18446744073709551616, \"ipam\": {{\"plugins\": [1]}}}},\n    {{\"type\": \"portmap\", \"snat\": true}}{suffix}\n  ],\n  \"disableCheck\": false\n}}\n"
        )
    }

    #[test]
    fn adding_and_removing_the_plugin_preserves_all_other_bytes() {
        let before = network("");
        let after = add_plugin(&before).unwrap();
        assert_eq!(
            after,
            network(
                r#", {"type": "maille-cni", "capabilities": {"io.kubernetes.cri.pod-annotations": true}}"#
            )
        );
        assert_eq!(add_plugin(&after).unwrap(), after);
        assert_eq!(remove_plugin(&after).unwrap(), before);
        assert_eq!(remove_plugin(&before).unwrap(), before);
        // Another version's entry, reformatted over several lines.
        let old = network(",\n    {\n      \"type\": \"maille-cni\"\n    }");
        assert_eq!(add_plugin(&old).unwrap(), after);
        assert_eq!(remove_plugin(&old).unwrap(), before);
    }

    #[test]
    fn another_plugin_can_stay_last() {
        let suffix = r#"{"capabilities": {"io.kubernetes.cri.pod-annotations": true}, "type": "maille-cni"}"#;
        let list = network(&format!(",\n    {suffix},\n    {{\"type\": \"other\"}}"));
        assert_eq!(add_plugin(&list).unwrap(), list);
        let other = network(",\n    {\"type\": \"other\"}");
        assert_eq!(remove_plugin(&list).unwrap(), other);
    }

    #[test]
    fn a_single_plugin_is_wrapped_in_a_list() {
        let single =
            r#"{"cniVersion": "0.3.1", "name": "multus", "type": "multus-shim", "x": [1]}"#;
        let list = add_plugin(&wrap_in_list(single).unwrap()).unwrap();
        let list: Value = serde_json::from_str(&list).unwrap();
        assert_eq!(
            (&list["cniVersion"], &list["name"]),
            (&"0.3.1".into(), &"multus".into())
        );
        assert_eq!(list["plugins"][0]["x"][0], 1);
        assert_eq!(list["plugins"][1]["type"], PLUGIN);
    }

    #[test]
    fn invalid_configurations_are_skipped() {
        let truncated = &network("")[..60];
        for text in [
            "",
            "[]",
            "{}",
            r#"{"plugins": []}"#,
            r#"{"plugins": 1}"#,
            truncated,
        ] {
            assert_eq!(add_plugin(text), None, "{text}");
            assert_eq!(wrap_in_list(text), None, "{text}");
        }
    }
}
