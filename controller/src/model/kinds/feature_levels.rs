//! Fields that came with a later feature level than the first that this binary implements.
//!
//! A controller from before refuses an object that has one, and one that knows it would take it: they would agree on different meshes. So it is in no
//! object that is agreed on before the mesh is at that level. A new value of an older field is not found here.

use serde_json::Value;

use super::{AnyObject, Kind};

struct GatedField {
    kind: Kind,
    /// Names from the object on; lists on the way are passed through. A new kind has `spec` here.
    path: &'static str,
    /// The first at which every controller knows it.
    level: u32,
}

/// A release adds its own, and takes out what came with a level that is the lowest by then.
const FIELDS: &[GatedField] = &[GatedField {
    kind: Kind::Service,
    path: "spec.exposure",
    level: 2,
}];

fn fields_after(kind: Kind, level: u32) -> impl Iterator<Item = &'static GatedField> {
    let is_newer = move |field: &&GatedField| field.kind == kind && field.level > level;
    let fields = FIELDS.iter();
    #[cfg(test)]
    let fields = fields.chain(tests::FIELDS);
    fields.filter(is_newer)
}

/// A field that an object, as JSON, has and that not every controller knows at this level: its path, and the level that it came with.
pub fn unsupported_field(kind: Kind, json: &str, level: u32) -> Option<(&'static str, u32)> {
    let mut fields = fields_after(kind, level).peekable();
    // Mostly there is none, and nothing to be read.
    fields.peek()?;
    let mut object: Value = serde_json::from_str(json).ok()?;
    let field = fields.find(|field| remove_path(&mut object, field.path))?;
    Some((field.path, field.level))
}

/// An object, as JSON, without the fields that not every controller knows at this level; none where it has no such field.
pub fn downgrade(kind: Kind, json: &str, level: u32) -> Option<String> {
    unsupported_field(kind, json, level)?;
    let mut object: Value = serde_json::from_str(json).ok()?;
    for field in fields_after(kind, level) {
        remove_path(&mut object, field.path);
    }
    let object = AnyObject::from_json(kind, &object.to_string()).ok()?;
    Some(object.to_json())
}

/// Answers whether it was there.
fn remove_path(value: &mut Value, path: &str) -> bool {
    match (value, path.split_once('.')) {
        (Value::Array(items), _) => {
            let removed = items.iter_mut().map(|item| remove_path(item, path));
            removed.fold(false, |any, removed| any | removed)
        }
        (Value::Object(fields), None) => fields.remove(path).is_some(),
        (Value::Object(fields), Some((name, rest))) => fields
            .get_mut(name)
            .is_some_and(|inner| remove_path(inner, rest)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xds_api::node::LEVEL;

    use super::*;

    /// Unit tests treat the label `next-level` as a field that the next release adds.
    pub(super) const FIELDS: &[GatedField] =
        &[next_level(Kind::Service), next_level(Kind::Workload)];

    const fn next_level(kind: Kind) -> GatedField {
        GatedField {
            kind,
            path: "metadata.labels.next-level",
            level: LEVEL + 1,
        }
    }

    #[test]
    fn a_field_is_found_in_every_item_of_a_list() {
        let check = |path: &str, is_present: bool, remaining: Value| {
            let mut object =
                json!({"spec": {"ports": [{"port": 1}, {"port": 2, "note": ""}, {"note": "a"}]}});
            assert_eq!(remove_path(&mut object, path), is_present, "{path}");
            assert_eq!(object["spec"], remaining, "{path}");
        };
        let original = json!({"ports": [{"port": 1}, {"port": 2, "note": ""}, {"note": "a"}]});
        check(
            "spec.ports.note",
            true,
            json!({"ports": [{"port": 1}, {"port": 2}, {}]}),
        );
        check("spec.ports", true, json!({}));
        check("spec.note", false, original.clone());
        check("spec.ports.port.note", false, original);
    }
}
