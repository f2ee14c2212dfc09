//! Builds a client's schedule, and renders the table of the app `shop`.

use rekindle_model::command::ScheduleAction;
use rekindle_model::revision::Schedule;
use rekindle_model::revision::schedules::{ClientSchedule, SkippedTicks};
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_statemachine::StateMachine;

use super::Script;
use crate::arguments::Arguments;

pub(super) fn set(name: &str, arguments: &mut Arguments<'_>) -> ScheduleAction {
    let schedule = Schedule {
        name: name.to_owned(),
        cron: format!("0 {} * * *", arguments.number("hour").unwrap_or(0)),
        timezone: "UTC".to_owned(),
        input: Payload::json("1"),
        overlap: arguments.flag("overlap"),
        max_late_ms: arguments.number("max-late"),
    };
    ScheduleAction::Set(Shared::new(ClientSchedule {
        schedule,
        workflow: String::new(),
        labels: [("tenant".to_owned(), name.to_owned())].into(),
        key: name.to_owned(),
        apps: "sh".to_owned(),
        sessions: "shop:".to_owned(),
    }))
}

impl Script {
    /// Also checks that a snapshot keeps the table.
    pub(super) fn schedules(&self) -> String {
        let apps = self.fixture.machine.state().apps();
        let restored = StateMachine::restore(&self.fixture.machine.state().snapshot()).expect("a snapshot");
        assert_eq!(restored.state().apps().app("shop"), apps.app("shop"));
        let rows = apps.app("shop").into_iter().flat_map(|app| app.schedules.rows_from(""));
        let lines = rows.map(|(name, row)| {
            let owner = if row.client.is_some() { "client" } else { "code" };
            let state = if row.is_paused() { "paused".to_owned() } else { format!("after {}", row.at.0) };
            let SkippedTicks { late, overlap } = row.skipped;
            format!("{name}: {owner}, {state}, {late} late, {overlap} overlapping\n")
        });
        let times =
            apps.sessions().filter_map(|it| Some(format!("{} is scheduled at {}\n", it.id, it.scheduled_at()?.0)));
        lines.chain(times).collect()
    }
}
