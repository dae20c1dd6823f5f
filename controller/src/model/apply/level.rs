//! What not every controller reads is not agreed on: one from before would end, or have another mesh than the others.

use crate::model::{
    Command, Kind, ObjectProblem, Rejection, RejectionCode, State, command::StageObjects,
    kinds::feature_levels, limits::MAX_PROBLEMS,
};

impl State {
    /// Where an object, as JSON, says what not every controller reads yet, and what to do about it.
    pub fn too_new(&self, kind: Kind, json: &str) -> Option<(String, String)> {
        let (path, level) = feature_levels::unsupported_field(kind, json, self.mesh.level)?;
        let members = self.members.values();
        let older = members.filter(|member| member.max_level < level);
        let older: Vec<&str> = older.map(|member| member.name.as_str()).collect();
        let message = match older.is_empty() {
            true => "all controllers now support this; it is accepted one minute after the last one was upgraded"
                .to_owned(),
            false => format!(
                "not all controllers support this field; upgrade {} first",
                older.join(", ")
            ),
        };
        Some((path.to_owned(), message))
    }

    /// Demands that every controller reads what a command writes.
    ///
    /// # Errors
    /// One may not.
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        let (Command::WriteObjects(write) | Command::StageObjects(StageObjects { write, .. })) =
            command
        else {
            return Ok(());
        };
        let puts = write.puts.iter().map(|put| (&put.key, put.json.as_str()));
        // Whoever deletes says the kind alone.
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
        let message =
            "the objects use features that not all controllers support; nothing was written";
        Err(Rejection {
            problems,
            ..Rejection::new(RejectionCode::BrokenReferences, message)
        })
    }
}
