//! Formats an app's recovery table, which says which roles a crash restarts, as JSON and as text. The rows have the keys of a deployment
//! file's table.

use rekindle_model::revision::workflows::qualified;
use rekindle_proto::convert::recovery_table::ANY_STATE;
use rekindle_proto::v1;
use serde_json::{Map, Value, json};

pub fn json(table: &v1::AppRecoveryTable) -> Value {
    let row = |row: &v1::AppRecoveryRow| {
        let resumes: Map<String, Value> = row.resumes.iter().map(|it| (it.role.clone(), json!(it.states))).collect();
        json!({
            "workflow": row.workflow,
            "role": row.role,
            "state": row.state,
            "resumes": resumes,
            "untouched": row.untouched,
            "stays_down": row.stays_down,
        })
    };
    let rows: Vec<Value> = table.rows.iter().map(row).collect();
    let revision = Some(table.revision).filter(|number| *number > 0);
    json!({"app": table.app, "revision": revision, "stored": table.stored, "rows": rows})
}

pub fn text(table: &v1::AppRecoveryTable) -> String {
    let has_workflows = table.rows.iter().any(|row| !row.workflow.is_empty());
    let sections = table.rows.chunk_by(|one, next| one.workflow == next.workflow).map(|rows| {
        let heading = has_workflows.then(|| format!("{}:", qualified(&table.app, &rows[0].workflow)));
        heading.into_iter().chain(rows.iter().map(line)).collect::<Vec<_>>().join("\n")
    });
    sections.collect::<Vec<_>>().join("\n\n")
}

fn line(row: &v1::AppRecoveryRow) -> String {
    let place = if row.state == ANY_STATE { String::new() } else { format!(" at `{}`", row.state) };
    let roles = row.resumes.iter().map(|it| it.role.as_str()).collect::<Vec<_>>().join(", ");
    let effect = match (row.stays_down, roles.is_empty()) {
        (false, true) => "replays alone".to_owned(),
        (false, false) => format!("rolls back {roles}"),
        (true, true) => "stays down".to_owned(),
        (true, false) => format!("stays down, and rolls back {roles}"),
    };
    let untouched = if row.untouched.is_empty() {
        String::new()
    } else {
        format!("        ({} untouched)", row.untouched.join(", "))
    };
    format!("failure of {}{place}   →   {effect}{untouched}", row.role)
}
