//! The audit log: one line for each change that an authenticated caller requests, with its outcome.

use std::sync::Arc;

use tonic::Code;

/// The log target of audit lines.
const AUDIT_TARGET: &str = "rekindle_audit";
/// The log filter directive that enables the audit log.
pub const AUDIT_LOG: &str = "rekindle_audit=info";

/// A requested change. It is logged when it is dropped, so a call that its client abandons is logged too.
pub(crate) struct AuditEntry {
    pub(super) change: &'static str,
    pub(super) who: String,
    pub(super) from: Arc<str>,
    pub(super) what: String,
    pub(super) reason: Option<String>,
    /// The status of the reply. Its message is not logged, because it may quote the request.
    pub(super) code: Code,
}

impl AuditEntry {
    pub(crate) fn log(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let (change, who, from, what) = (self.change, &*self.who, &*self.from, &*self.what);
        let reason = self.reason.as_deref();
        match self.code {
            Code::Ok => tracing::info!(target: AUDIT_TARGET, who, from, what, reason, outcome = "accepted", "{change}"),
            Code::Unknown
            | Code::Aborted
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Unavailable
            | Code::Internal => {
                tracing::info!(target: AUDIT_TARGET, who, from, what, reason, outcome = "unknown", "{change}");
            }
            code => {
                tracing::warn!(target: AUDIT_TARGET, who, from, what, reason, outcome = "refused", ?code, "{change}");
            }
        }
    }
}
