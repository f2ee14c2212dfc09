//! Renders states and effects as text.

use std::collections::BTreeSet;
use std::fmt::Write;

use rekindle_legacy::acknowledgements::{AckKind, AwaitedAck};
use rekindle_legacy::command::Hold;
use rekindle_legacy::directive::{DirectiveChange, Goal, Order, Place, Restore, RoleOrder};
use rekindle_legacy::events::SessionEventKind;
use rekindle_legacy::recovery::Record;
use rekindle_legacy::session::{Phase, Session};
use rekindle_model::cluster::leases::LeaseEffect;
use rekindle_model::ids::{EntryTime, NodeId};
use rekindle_model::reply::{EntryReply, Step};
use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_statemachine::{Applied, StateMachine};

pub(crate) fn reply(reply: &EntryReply) -> String {
    match reply {
        EntryReply::Done => "reply: done\n".to_owned(),
        EntryReply::AlreadyRunning => "reply: already running\n".to_owned(),
        EntryReply::Engine(reply) => format!("reply: {reply:?}\n"),
        EntryReply::SpecUpdated => "reply: taken over\n".to_owned(),
        EntryReply::Batch(replies) => replies.iter().map(self::reply).collect(),
        EntryReply::Protocol(id) => format!("reply: protocol {}\n", id.0.split('@').next().unwrap_or_default()),
        EntryReply::Rejected(rejection) => format!("refused: {rejection}\n"),
        EntryReply::Step(Step::New) => "reply: do it\n".to_owned(),
        EntryReply::Step(Step::Unknown) => "reply: it was begun, and what came of it is not known\n".to_owned(),
        EntryReply::Step(Step::Done(result)) => format!("reply: it was done: {}\n", String::from_utf8_lossy(result)),
    }
}

/// Renders an entry's effects. `machine` is the state after the entry.
pub(crate) fn effects(machine: &StateMachine, applied: &Applied, image: Option<&Image>) -> String {
    let mut text: String = applied.lease_effects.iter().map(lease_effect).collect();
    let mut last: Option<Restore> = None;
    for DirectiveChange { agent, session } in &applied.replayed.directives {
        let Some(sent) = &machine.legacy().order(agent, session) else { continue };
        let _ = write!(text, "{agent} <- {}", order(sent, image));
        if let (Goal::Restore(restore), Some(image)) = (&sent.goal, image) {
            let checkpoints = confirm_release(restore, image) + &checkpoints(restore, image);
            let bare = without_checkpoints(restore);
            if last.as_ref() == Some(&bare) {
                let _ = writeln!(text, ", the same{checkpoints}");
            } else {
                let _ = writeln!(text, "{checkpoints}");
                let roles = (0..).zip(sent.places.iter().zip(&restore.roles));
                roles.for_each(|(id, (place, role))| text += &role_order(RoleId(id), place, role, image));
            }
            last = Some(bare);
        } else {
            text.push('\n');
        }
    }
    text
}

fn lease_effect(effect: &LeaseEffect) -> String {
    match effect {
        LeaseEffect::Dismiss { agent, instance, superseded_by } => {
            let newer =
                superseded_by.as_ref().map_or_default(|it| format!(" for instance={} at {}", it.instance, it.address));
            format!("{agent} <- dismiss instance={instance}{newer}\n")
        }
        LeaseEffect::Assign { agent, duty } => format!("{agent} <- be {duty:?}\n"),
    }
}

pub(crate) fn order(order: &Order, image: Option<&Image>) -> String {
    let goal = match &order.goal {
        Goal::Freeze { recovery, roles } => format!("freeze {} recovery={recovery}", names(roles, image)),
        Goal::Restore(restore) => format!("restore recovery={}", restore.recovery),
        Goal::Run => "run".to_owned(),
        Goal::End => "end".to_owned(),
    };
    let stable = match &order.stable {
        line if line.iter().all(|position| *position == 0) => String::new(),
        line => format!(" stable={}", line.iter().map(u64::to_string).collect::<Vec<_>>().join(",")),
    };
    let blobs = order.blobs.iter().filter(|(_, blobs)| !blobs.is_empty()).map(|(role, blobs)| {
        let blobs = blobs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        format!(" blobs of {}={blobs}", names(&[*role], image))
    });
    let stable = stable + &blobs.collect::<String>();
    let saves = order.save_at.iter().map(|(role, border)| format!(" {} saves at {border}", names(&[*role], image)));
    let stable = stable + &saves.collect::<String>();
    let leaving =
        if order.leaving.is_empty() { String::new() } else { format!(" leaving={}", names(&order.leaving, image)) };
    let every = order.save_every.map_or_default(|every| format!(" save_every={every}"));
    let stable = stable + &leaving + &every;
    let paused = matches!(&order.goal, Goal::Restore(restore) if restore.paused);
    let goal = if paused { format!("{goal} paused") } else { goal };
    format!("{} epoch={} revision={}{stable} {goal}", order.session, order.epoch, order.revision)
}

fn checkpoints(restore: &Restore, image: &Image) -> String {
    let with = |(id, role): (u16, &RoleOrder)| {
        let data = role.restart.as_ref()?.checkpoint.as_ref()?;
        Some(format!(" checkpoint of {}: {} bytes", image.role_name(RoleId(id)), data.bytes()))
    };
    (0..).zip(&restore.roles).filter_map(with).collect()
}

fn confirm_release(restore: &Restore, image: &Image) -> String {
    let roles: Vec<RoleId> =
        (0..).map(RoleId).zip(&restore.roles).filter(|(_, it)| it.confirm_release).map(|(id, _)| id).collect();
    if roles.is_empty() { String::new() } else { format!(" let go of {}", names(&roles, Some(image))) }
}

/// The part of a restore that is the same for all agents.
fn without_checkpoints(restore: &Restore) -> Restore {
    let mut restore = restore.clone();
    restore.roles.iter_mut().for_each(|role| role.confirm_release = false);
    let restarts = restore.roles.iter_mut().filter_map(|role| role.restart.as_mut());
    restarts.for_each(|restart| {
        restart.checkpoint = None;
        restart.history = History::default();
    });
    restore
}

fn role_order(id: RoleId, place: &Place, role: &RoleOrder, image: &Image) -> String {
    let mut text = format!("  {} ", image.role_name(id));
    let nowhere = place.address.is_empty();
    let place = if nowhere { "nowhere".to_owned() } else { format!("{} {}", place.agent, place.address) };
    let _ = write!(text, "on {place} incarnation={}", role.incarnation);
    match &role.restart {
        None => text += " as it is",
        Some(restart) => {
            let _ = write!(text, " restart at {}", restart.history.position());
            if restart.base != restart.history.position() {
                let _ = write!(text, " from {}", restart.base);
            }
            let _ = write!(text, "{}", counts(" sent", &restart.sent, image));
            let _ = write!(text, "{}", counts(" received", &restart.received, image));
            if restart.delay_ms > 0 {
                let _ = write!(text, " after {} ms", restart.delay_ms);
            }
            if let Some(version) = restart.version {
                let _ = write!(text, " code {} since {}", version.digest, version.since);
            }
            if !restart.former.address.is_empty() {
                let _ = write!(text, " with its messages from {}", restart.former.agent);
            }
        }
    }
    for floor in &role.floors {
        let sent = counts("", &floor.sent, image);
        let _ = write!(text, " floor {}:{}", floor.incarnation, if sent.is_empty() { " 0" } else { &sent });
    }
    text.push_str(&counts(" has lost", &role.lost, image));
    text.push('\n');
    text
}

fn counts(what: &str, counts: &Counts, image: &Image) -> String {
    let shown: Vec<String> = counts.iter().map(|(peer, count)| format!(" {}={count}", image.role_name(peer))).collect();
    if shown.is_empty() { String::new() } else { format!("{what}{}", shown.concat()) }
}

pub(crate) fn names(roles: &[RoleId], image: Option<&Image>) -> String {
    if roles.is_empty() {
        return "nobody".to_owned();
    }
    let name = |role: &RoleId| image.map_or("?", |image| image.role_name(*role)).to_owned();
    roles.iter().map(name).collect::<Vec<_>>().join(" ")
}

pub(crate) fn phase(session: &Session) -> String {
    let paused = session.paused.as_ref().map_or_default(|pause| format!(", paused: {}", pause.reason));
    phase_alone(&session.phase) + &paused
}

fn phase_alone(phase: &Phase) -> String {
    match phase {
        Phase::Gathering(_) => "gathering".to_owned(),
        Phase::Restoring(_) => "restoring".to_owned(),
        Phase::Running => "running".to_owned(),
        Phase::Ended { outcome, reason, .. } => {
            let reason = reason.as_ref().map_or_default(|reason| format!(": {reason}"));
            format!("{}{reason}", format!("{outcome:?}").to_lowercase())
        }
    }
}

pub(crate) fn session(session: &Session, image: &Image) -> String {
    let mut text = format!("{} {} epoch={}\n", session.id, phase(session), session.epoch);
    for (id, role) in session.numbered_roles() {
        let agent = role.agent.as_ref().map_or("nowhere", |agent| agent.0.as_str());
        let name = image.role_name(id);
        let _ = write!(text, "  {name} on {agent} incarnation={}", role.incarnation);
        let _ = write!(text, " known={} proven={}", role.progress.known(), role.progress.proven);
        let saved: Vec<String> = role.progress.checkpoints().map(|(position, _)| position.to_string()).collect();
        if !saved.is_empty() {
            let _ = write!(text, " checkpoints={}", saved.join(","));
        }
        text += if role.done { " done" } else { "" };
        text += if role.restarting { " restarting" } else { "" };
        text.push('\n');
    }
    for (id, role) in session.numbered_roles() {
        for agent in role.placement.agents_pending_release() {
            let _ = writeln!(text, "  {} waits for {agent} to let go of it", image.role_name(id));
        }
    }
    let missed: BTreeSet<_> = image.role_ids().filter_map(|role| session.awaited_agent(role)).collect();
    for agent in missed {
        let _ = writeln!(text, "  waits for the disk of {agent}");
    }
    text
}

pub(crate) fn events(session: &Session, image: &Image) -> String {
    let mut text = String::new();
    for event in &session.events {
        let kind = match &event.kind {
            SessionEventKind::Started => "started".to_owned(),
            SessionEventKind::RoleFailed { role, incarnation, kind, cause, position } => {
                let (role, kind) = (image.role_name(*role), format!("{kind:?}").to_lowercase());
                format!("{role} failed at {position} ({kind}, incarnation {incarnation}): it {cause}")
            }
            SessionEventKind::RecoveryOpened { recovery } => format!("recovery {recovery} opened"),
            SessionEventKind::Decided { recovery } => format!("recovery {recovery} decided"),
            SessionEventKind::Resumed { recovery } => format!("resumed after recovery {recovery}"),
            SessionEventKind::RoleDone { role, position } => format!("{} done at {position}", image.role_name(*role)),
            SessionEventKind::Ended { outcome, reason } => {
                format!("ended {outcome:?} {:?}", reason.as_ref().map(ToString::to_string))
            }
            SessionEventKind::Held { role, hold: Hold::Others(awaits) } => {
                format!("{} {}", image.role_name(*role), awaits.sentence(image))
            }
            SessionEventKind::Held { role, hold } => format!("{} waits for {hold:?}", image.role_name(*role)),
            SessionEventKind::StableLineStalled { because } => {
                format!("the stable line stands still because of {}", names(because, Some(image)))
            }
            SessionEventKind::StderrTail { role, incarnation, words } => {
                format!("{} (incarnation {incarnation}) said last: {words}", image.role_name(*role))
            }
            SessionEventKind::UncleanExit { role, fault } => format!("{} {fault} after that", image.role_name(*role)),
            SessionEventKind::Paused { reason } => format!("paused: {reason}"),
            SessionEventKind::Continued { from } => format!("continued from the {from:?}").to_lowercase(),
            SessionEventKind::Warned { role, warning } => format!("{} {warning:?}", image.role_name(*role)),
            SessionEventKind::Released { role } => format!("{} waits no longer", image.role_name(*role)),
        };
        let _ = writeln!(text, "{} at {}: {kind}", event.sequence, event.time);
    }
    text
}

pub(crate) fn recovery(recovery: Record<'_>, image: &Image) -> String {
    let opening = recovery.opening;
    let mut text = format!(
        "recovery {} {:?} {:?} epoch={} frozen {}\n",
        opening.number,
        recovery.stage,
        opening.scope,
        opening.epoch,
        names(&opening.frozen, Some(image))
    );
    for failed in &opening.failed {
        let (name, kind) = (image.role_name(failed.role), format!("{:?}", failed.kind).to_lowercase());
        let _ = writeln!(text, "  {name} ({kind}, incarnation {}) {}", failed.incarnation, failed.cause);
    }
    let step = |step: Option<(EntryTime, NodeId)>| {
        step.map_or("- by -".to_owned(), |(time, node)| format!("{time} by {node}"))
    };
    let _ = writeln!(
        text,
        "  detected {} opened {} decided {} resumed {}",
        opening.detected,
        step(Some((opening.opened, opening.opened_by))),
        step(recovery.decision.map(|decision| (decision.time, decision.by))),
        step(recovery.resumed),
    );
    for role in image.role_ids() {
        if let Some(because) = recovery.because(role, image) {
            let restarts = if recovery.restarts(role) { "restarts" } else { "stays" };
            let _ = writeln!(text, "  {} {restarts}: {because}", image.role_name(role));
        }
    }
    text
}

pub(crate) fn awaited(awaited: &[AwaitedAck], image: Option<&Image>) -> String {
    let line = |awaited: &AwaitedAck| {
        let AwaitedAck { agent, instance, session, recovery, roles, what, since, .. } = awaited;
        let roles = names(roles, image);
        let what = match what {
            AckKind::Positions => "",
            AckKind::Acknowledgements => "acknowledgements of ",
            AckKind::Release => "its word on ",
        };
        format!("{agent} instance={instance} owes {session} recovery={recovery} {what}{roles} since {since}\n")
    };
    awaited.iter().map(line).collect()
}
