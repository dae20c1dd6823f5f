//! The methods of Helm's `.Files`, which is a map from the path of each chart file to its text.

use serde_json::{Map, Value};

/// The field whose own fields are methods.
pub(super) const FIELD: &str = "Files";
/// The glob syntax that Helm supports beyond `*`.
const UNSUPPORTED_GLOBS: [char; 4] = ['?', '[', '{', '\\'];

pub(super) fn call(files: &Value, method: &str, arguments: &[Value]) -> Result<Value, String> {
    let Value::Object(files) = files else {
        return Err("`.Files` is not set here; use `$.Files`".to_owned());
    };
    match (method, arguments) {
        // Helm returns an empty string for a missing file, which would hide a misspelled path.
        ("Get", [Value::String(path)]) => {
            let text = files.get(path).cloned();
            text.ok_or_else(|| format!("the chart has no file `{path}`"))
        }
        ("Glob", [Value::String(pattern)]) => glob(files, pattern),
        ("Get" | "Glob", _) => Err(format!("`.Files.{method}` takes one string")),
        _ => Err(format!("unsupported method `.Files.{method}`")),
    }
}

/// Returns a map whose keys are the matching paths. Helm's values are byte slices, which do not
/// print as text, so these are empty maps, which cannot be printed at all.
fn glob(files: &Map<String, Value>, pattern: &str) -> Result<Value, String> {
    let unsupported = || format!("unsupported pattern `{pattern}`; use exactly one `*`");
    let (prefix, suffix) = pattern.split_once('*').ok_or_else(unsupported)?;
    if suffix.contains('*') || pattern.contains(UNSUPPORTED_GLOBS) {
        return Err(unsupported());
    }
    let mut found = Map::new();
    for path in files.keys() {
        let rest = path.strip_prefix(prefix);
        let matched = rest.and_then(|rest| rest.strip_suffix(suffix));
        if matched.is_some_and(|matched| !matched.contains('/')) {
            found.insert(path.clone(), Value::Object(Map::new()));
        }
    }
    Ok(Value::Object(found))
}
