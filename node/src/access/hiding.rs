//! Decides which RPCs a token that cannot read values (such as payloads) may call, and removes those values from its replies and errors.
//!
//! Invariant: only what is listed here passes, so a new method is refused and a new field is hidden. A hidden text or payload becomes a
//! placeholder, and any other hidden field is omitted.

use std::collections::HashSet;
use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::Type;
use rekindle_model::session::provenance::CLUSTER_LABELS;
use rekindle_model::values::payload::{HIDDEN, HIDDEN_TEXT};
use rekindle_proto::schema::SCHEMA;
use rekindle_proto::status::{RequestError, without_values};
use rekindle_proto::v1;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

/// None of them runs code that the caller supplies, or exports a session.
const METHODS: &str = "
    GetStatus GetMetrics GetAgent ListSessions FindSession WatchSessions
    RestartRole MoveRole SetSchedule ListSchedules
    ListApps Release Interface RecoveryTable Allowed ControlSchedule Get Wait Watch Timeline List Outputs Stream Logs Query
    SetLimit Start Signal Send Control Rewind Repair Resolve";

/// A message and its visible fields on each line.
const FIELDS: &str = "
    Status node_id leader_id term last_log_index applied_index snapshot_index nodes agents version cluster role up_ms right sessions
    Status level highest_level level_waits_for not_ready verdict key_fingerprint
    ClusterVerdict problems
    ClusterProblem code outage text hint
    Node id endpoint role matched_index heard_ms_ago
    Agent id address live roles workers duty labels capacity blobs key_fingerprint
    AgentDetails agent roles
    AgentRole session role
    GetMetricsReply text
    ListSessionsReply sessions cluster revision apps
    FoundSession app generation
    SessionSummary session phase generation
    Changes revision changes compacted
    Change revision session app_event
    AppEvent kind app generation at_ms agent role outcome
    ListAppsReply apps
    AppInfo name revisions active queued schedules deleted max_concurrent queued_since_ms sessions workflows limits workers releases
    AppInfo versions
    AppVersion name roles state share label
    ServiceRelease roles released versions
    AppInfo.SessionsEntry key value
    AppWorker name version roles agents revisions token leaving
    AppWorkflow name sessions max_concurrent max_concurrent_per_key
    AppWorkflow.SessionsEntry key value
    AppLimit name concurrent rate period_ms held waiting override_count
    AppRevision number deployed_ms sessions protocol roles workflows version absent_roles stranded
    AppSchedule name cron timezone next_ms paused blocked_by
    AppSchedule app workflow from_client labels allows_overlap max_late_ms skipped_late skipped_overlap blocked_reason
    AppSchedule.LabelsEntry key
    AppInfo client_schedules
    SetScheduleReply schedule created warnings
    ListSchedulesReply schedules next_page_token
    AppScheduleReply schedule sessions next_ms deleted
    ScheduledSession id created
    AppRecoveryTable app revision stored rows
    AppRecoveryRow workflow role state resumes untouched stays_down
    AppResumption role states
    AppInterface schemas
    AppAllowed session messages schemas
    AppAllowedMessage role to label payload
    AppStartReply created debounced_id
    AppSignalReply buffered duplicate
    AppControlReply patches_off loop_label
    AppQueryReply role
    AppListReply sessions next_page_token
    AppSession id app revision status started_ms finished_ms labels agent priority roles steps recoveries branches rollbacks
    AppSession orphaned_steps orphaned_step_count resolved_steps workflow wakes_ms held_by stranded awaits_worker_since_ms retrying version outdated
    AppSession patches_off generation provenance cluster_labels parent has_children paused_descendant
    AppProvenance ancestors is_fork schedule
    AppAncestor id generation
    AppSession.LabelsEntry key
    AppRetry role step attempts since_ms
    AppRole name external outputs question agents waits
    AppQuestion number sender label answers expires_ms type_name exclusive answer_types
    AppQuestion.AnswerTypesEntry key value
    AppStep role name attempts succeeded running time_ms retrying
    AppBranch time_ms role trigger question
    AppRecovery time_ms restarted unaffected
    AppRollback time_ms origin cuts unaffected steps messages borrowed
    AppCut role from_position to_position
    AppAffectedStep role name fate count
    AppRollbackMessage sender receiver label sent_position received_position undone
    AppRewindReply plan created skipped unmatched revision version latest_revision needs_decision newer_version
    AppResolveReply steps
    AppResolution step time_ms who
    AppTimeline entries omitted graphs model_usage operations
    AppOperation time_ms verb who
    AppModelUsage calls input_tokens output_tokens
    AppTimelineEntry kind time_ms role name outcome duration_ms roles attempts session due_ms position undone_ms compensation kept_ms
    AppTimelineEntry borrowed refuses_rewind refuses_fork refuses_result awaits_signal still_in_effect supplied replaced
    AppAttempt number time_ms duration_ms outcome
    AppRoleGraph role edges places
    AppGraphEdge from to text parallel
    AppRolePlace state roles next sends
    AppOutput number
    AppStreamEvent cursor role index retracted session
    AppLogLine number time_ms role level";

const PACKAGE: &str = ".rekindle.v1.";

static VISIBLE: LazyLock<HashSet<(&'static str, &'static str)>> = LazyLock::new(|| {
    let mut visible = HashSet::new();
    for line in FIELDS.lines() {
        let mut words = line.split_whitespace();
        let message = words.next().unwrap_or_default();
        visible.extend(words.map(|field| (message, field)));
    }
    visible
});

pub(super) fn allows(path: &str) -> bool {
    METHODS.split_whitespace().any(|method| path.rsplit('/').next() == Some(method))
}

/// Refuses a search by a hidden label, with which a caller could test guesses.
pub(crate) fn check_search(labels: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), RequestError> {
    if labels.into_iter().all(|name| CLUSTER_LABELS.contains(&name.as_ref())) {
        return Ok(());
    }
    Err(RequestError::Forbidden { message: "this token cannot read values, and may not search by label".to_owned() })
}

/// Replaces the message of the error in these headers or trailers, if it may quote a value.
pub(super) fn hide_error(headers: &mut HeaderMap) {
    if let Some(status) = Status::from_header_map(headers).and_then(|status| without_values(&status)) {
        headers.remove("grpc-message");
        headers.remove("grpc-status-details-bin");
        drop(status.add_header(headers));
    }
}

/// `chunk` holds gRPC messages of the method with this path. Nothing passes if they do not match its schema.
pub(super) fn hide_replies(path: &str, chunk: &[u8]) -> Bytes {
    filter_replies(path, chunk).unwrap_or_default().into()
}

fn filter_replies(path: &str, mut chunk: &[u8]) -> Option<Vec<u8>> {
    let mut filtered = Vec::new();
    while !chunk.is_empty() {
        let (prefix, rest) = chunk.split_first_chunk::<5>()?;
        let [_compression, length @ ..] = *prefix;
        let (message, rest) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
        let message = filter(SCHEMA.replies.get(path)?, message)?;
        filtered.push(0);
        filtered.extend(u32::try_from(message.len()).ok()?.to_be_bytes());
        filtered.extend(message);
        chunk = rest;
    }
    Some(filtered)
}

fn filter(type_name: &str, mut data: &[u8]) -> Option<Vec<u8>> {
    let (fields, name) = (&SCHEMA.messages.get(type_name)?.field, type_name.strip_prefix(PACKAGE)?);
    let shown_labels =
        if name == "AppSession" { v1::AppSession::decode(data).ok()?.cluster_labels } else { Vec::new() };
    let visible: &HashSet<(&str, &str)> = &VISIBLE;
    let mut filtered = Vec::new();
    while !data.is_empty() {
        let whole = data;
        let (number, wire_type) = decode_key(&mut data).ok()?;
        let mut value: &[u8] = &[];
        if wire_type == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(&mut data).ok()?).ok()?;
            (value, data) = data.split_at_checked(length)?;
        } else {
            skip_field(wire_type, number, &mut data, DecodeContext::default()).ok()?;
        }
        let field = fields.iter().find(|field| field.number().cast_unsigned() == number)?;
        let replacement: Vec<u8> = match (visible.contains(&(name, field.name())), field.r#type()) {
            (true, Type::Message) if field.name() == "labels" && shown_labels.iter().any(|it| has_key(value, it)) => {
                value.to_vec()
            }
            (true, Type::Message) => filter(field.type_name(), value)?,
            (true, _) => {
                filtered.extend_from_slice(&whole[..whole.len() - data.len()]);
                continue;
            }
            (false, Type::String) => HIDDEN_TEXT.into(),
            (false, Type::Message) if field.type_name() == ".rekindle.v1.Payload" && !value.is_empty() => {
                v1::Payload { content_type: HIDDEN.to_owned(), data: Bytes::new() }.encode_to_vec()
            }
            (false, _) => continue,
        };
        prost::encoding::bytes::encode(number, &replacement, &mut filtered);
    }
    Some(filtered)
}

/// Whether an encoded entry of a map has this key.
fn has_key(entry: &[u8], key: &str) -> bool {
    let mut start = Vec::new();
    prost::encoding::string::encode(1, &key.to_owned(), &mut start);
    entry.starts_with(&start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_method_and_field_exists() {
        for method in METHODS.split_whitespace() {
            assert!(SCHEMA.replies.keys().any(|path| path.ends_with(&format!("/{method}"))), "{method}");
        }
        for (message, field) in VISIBLE.iter() {
            let fields = &SCHEMA.messages[&format!("{PACKAGE}{message}")].field;
            assert!(fields.iter().any(|it| it.name() == *field), "{message}.{field}");
        }
    }
}
