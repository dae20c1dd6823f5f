//! Feature level gate. Rejects writes that not every controller supports, because an older
//! controller would exit or diverge.

use crate::{
    Command, Kind, ObjectProblem, Rejection, RejectionCode, State, command::StageObjects,
    kinds::feature_levels, limits::MAX_PROBLEMS,
};

impl State {
    /// Returns the path of a field in `json` that needs a higher feature level, and a message with
    /// the remedy.
    pub fn too_new(&self, kind: Kind, json: &str) -> Option<(String, String)> {
        let (path, level) = feature_levels::unsupported_field(kind, json, self.mesh.level)?;
        let feature = if path == "spec" { "kind" } else { "field" };
        let remedy = self.upgrade_remedy();
        let message = format!("this {feature} needs feature level {level}: {remedy}");
        Some((path.to_owned(), message))
    }

    /// Returns what must happen before the feature level can rise.
    pub fn upgrade_remedy(&self) -> String {
        self.upgrade_blocker().map_or_else(
            || "run `maille upgrade finalize`".to_owned(),
            |blocker| blocker.to_string(),
        )
    }

    /// Fails unless the mesh's feature level allows the objects that a command writes.
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        let (Command::WriteObjects(write) | Command::StageObjects(StageObjects { write, .. })) =
            command
        else {
            return Ok(());
        };
        let puts = write.puts.iter().map(|put| (&put.key, put.json.as_str()));
        // A delete depends only on the kind.
        let deletes = write.deletes.iter();
        let deletes = deletes.map(|delete| (&delete.key, r#"{"spec":{}}"#));
        let problems = puts.chain(deletes).filter_map(|(key, json)| {
            let (path, message) = self.too_new(key.kind(), json)?;
            Some(ObjectProblem {
                key: key.clone(),
                path,
                message,
            })
        });
        let problems: Vec<ObjectProblem> = problems.take(MAX_PROBLEMS).collect();
        if problems.is_empty() {
            return Ok(());
        }
        let message = "the objects need a higher feature level; nothing was written";
        Err(Rejection {
            problems,
            ..Rejection::new(RejectionCode::BrokenReferences, message)
        })
    }
}
