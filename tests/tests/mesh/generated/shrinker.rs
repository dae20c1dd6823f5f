//! Reduces a mesh with a difference to one from which no single part can be removed.

use serde_json::Value;

use super::comparison::{Difference, Tally, first_difference};
use super::generator::Case;
use super::world::World;

/// The fields that are valid to omit, and that the model then reads as the proxies do.
#[rustfmt::skip]
const OPTIONAL: [&str; 9] = [
    "matches", "headers", "queryParams", "hostnames", "filters", "exempt", "from", "to", "port",
];

pub(super) async fn shrink(
    world: &mut World,
    mut case: Case,
    mut difference: Difference,
) -> anyhow::Result<(Case, Difference)> {
    case.calls = vec![difference.call.clone()];
    // A removal can make an earlier one valid, such as a policy's that of its route.
    let mut has_shrunk = true;
    while std::mem::take(&mut has_shrunk) {
        let mut next = 0;
        while let Some(objects) = smaller_meshes(&case.objects).into_iter().nth(next) {
            let candidate = Case {
                objects,
                calls: case.calls.clone(),
            };
            // An error means that `apply` rejects the candidate.
            match first_difference(world, &candidate, &mut Tally::default()).await {
                Ok(Some(found)) => (case, difference, has_shrunk) = (candidate, found, true),
                _ => next += 1,
            }
        }
    }
    Ok((case, difference))
}

/// Returns the meshes that lack one object, from the last to the first, or else one part of one.
fn smaller_meshes(objects: &[Value]) -> Vec<Vec<Value>> {
    let indexes = 0..objects.len();
    let without = (indexes.clone().rev()).map(|it| [&objects[..it], &objects[it + 1..]].concat());
    let changed = indexes.flat_map(|index| {
        let replace = move |it| [&objects[..index], &[it], &objects[index + 1..]].concat();
        smaller_values(&objects[index]).into_iter().map(replace)
    });
    without.chain(changed).collect()
}

fn smaller_values(value: &Value) -> Vec<Value> {
    match value {
        Value::Array(items) => {
            let smaller = smaller_meshes(items).into_iter();
            smaller
                .filter(|it| !it.is_empty())
                .map(Value::Array)
                .collect()
        }
        Value::Object(fields) => {
            let mut found = Vec::new();
            for (name, field) in fields {
                let mut copy = fields.clone();
                // A rule needs its redirect or its backends.
                let is_needed = name == "filters" && !fields.contains_key("backendRefs");
                if OPTIONAL.contains(&name.as_str()) && !is_needed {
                    copy.remove(name);
                    found.push(copy.clone().into());
                }
                for smaller in smaller_values(field) {
                    copy.insert(name.clone(), smaller);
                    found.push(copy.clone().into());
                }
            }
            found
        }
        _ => Vec::new(),
    }
}
