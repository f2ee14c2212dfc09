//! Tells which operation a multi-purpose client request asks for, such as a session's control request, and which permission it needs. The
//! audit log and timelines show the operation's name.

use rekindle_model::cluster::access::Permission;
use rekindle_model::cluster::leases::Duty;
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::v1::{self, AppAction, ScheduleAction};

use super::authorization::{ClientRequest, Resource, scheduled};

/// More names do not fit in a line of the audit log.
const AUDITED_NAMES: usize = 32;

/// The verb of an action, and its description in the audit log.
fn words(action: AppAction) -> (&'static str, &'static str) {
    match action {
        AppAction::Cancel => ("cancel", "cancel a session"),
        AppAction::Terminate => ("terminate", "terminate a session"),
        AppAction::Pause => ("pause", "pause a session"),
        AppAction::Resume | AppAction::ResumeRepair => ("resume", "resume a session"),
        AppAction::Upgrade => ("upgrade", "upgrade a session"),
        AppAction::Delete => ("delete", "delete a session"),
        AppAction::Resize => ("resize", "resize a session"),
        AppAction::Unspecified => ("control", "control a session"),
    }
}

impl ClientRequest for v1::AppControlRequest {
    fn permission(&self) -> Permission {
        Permission::Operate
    }

    fn change(&self) -> Option<&'static str> {
        Some(words(self.action()).1)
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Session(&self.id)
    }

    fn operation(&self) -> Option<(&'static str, &str)> {
        Some((words(self.action()).0, &self.reason))
    }
}

impl ClientRequest for v1::AppRewindRequest {
    fn permission(&self) -> Permission {
        Permission::Operate
    }

    fn change(&self) -> Option<&'static str> {
        Some(match (self.fork_as.is_empty(), self.dry_run) {
            (true, false) => "rewind a session",
            (true, true) => "plan a rewind",
            (false, false) => "fork a session",
            (false, true) => "plan a fork",
        })
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Session(&self.id)
    }

    fn operation(&self) -> Option<(&'static str, &str)> {
        Some((if self.fork_as.is_empty() { "rewind" } else { "fork" }, &self.reason))
    }
}

impl ClientRequest for v1::AppRepairRequest {
    fn permission(&self) -> Permission {
        Permission::Operate
    }

    fn change(&self) -> Option<&'static str> {
        Some(if self.options.as_ref().is_some_and(|it| it.dry_run) { "plan a repair" } else { "repair a session" })
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Session(self.options.as_ref().map_or("", |it| &it.id))
    }

    fn operation(&self) -> Option<(&'static str, &str)> {
        Some(("repair", self.options.as_ref().map_or("", |it| &it.reason)))
    }
}

impl ClientRequest for v1::AppEraseRequest {
    fn permission(&self) -> Permission {
        Permission::Admin
    }

    fn change(&self) -> Option<&'static str> {
        Some(if self.dry_run { "plan an erasure" } else { "erase sessions" })
    }

    /// It omits the labels' values, which are among the erased data.
    fn resource(&self) -> Resource<'_> {
        let listed = self.restored.iter().chain(&self.continued).flat_map(|receipt| &receipt.sessions);
        let listed = listed.filter(|session| !self.ids.contains(&session.id)).map(|session| &session.id);
        let labels = self.labels.keys().map(|name| format!("label {name}"));
        let names: Vec<String> = labels.chain(self.ids.iter().chain(listed).cloned()).take(AUDITED_NAMES).collect();
        Resource::Other(names.join(", ").into())
    }
}

impl ClientRequest for v1::AppResolveRequest {
    fn permission(&self) -> Permission {
        Permission::Operate
    }

    fn change(&self) -> Option<&'static str> {
        Some("resolve orphaned steps")
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Session(&self.id)
    }

    fn operation(&self) -> Option<(&'static str, &str)> {
        Some(("resolve", &self.reason))
    }
}

impl ClientRequest for v1::AppScheduleRequest {
    fn permission(&self) -> Permission {
        Permission::Operate
    }

    fn change(&self) -> Option<&'static str> {
        Some(match self.action() {
            ScheduleAction::Pause => "pause a schedule",
            ScheduleAction::Resume => "resume a schedule",
            ScheduleAction::Trigger => "trigger a schedule",
            ScheduleAction::Backfill if self.dry_run => "plan a backfill",
            ScheduleAction::Backfill => "backfill a schedule",
            ScheduleAction::Delete => "delete a schedule",
            ScheduleAction::ResumeRestored => "resume the schedules that a restore has paused",
            ScheduleAction::Unspecified => "control a schedule",
        })
    }

    fn resource(&self) -> Resource<'_> {
        scheduled(&self.app, &self.schedule)
    }
}

impl ClientRequest for v1::CordonAgentRequest {
    fn permission(&self) -> Permission {
        Permission::Admin
    }

    fn change(&self) -> Option<&'static str> {
        Some(match Duty::from_wire(self.duty) {
            Ok(Duty::Open) => "uncordon an agent",
            Ok(Duty::Cordoned) | Err(_) => "cordon an agent",
            Ok(Duty::Draining) => "drain an agent",
        })
    }

    fn resource(&self) -> Resource<'_> {
        Resource::Other(self.agent.as_str().into())
    }
}
