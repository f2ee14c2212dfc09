//! Decides whether and how a session can move to a revision. Checks, upgrades and rollouts all follow this verdict.
//!
//! The session tries the revision's new patches first, then its protocol without them. If neither fits and passes its trial, its old
//! code may still take it to the head of a loop.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use rekindle_proto::v1;
use rekindle_protocol::fit::Past;
use rekindle_protocol::network::{Network, declared_name};
use rekindle_statemachine::apps::command::{Move, Places};
use rekindle_statemachine::apps::directive::Finding;
use rekindle_statemachine::apps::revision::{RevisionId, RevisionSpec};
use rekindle_statemachine::apps::session::AppSession;
use rekindle_statemachine::apps::{moves, reshaping};
use rekindle_statemachine::features::{Feature, Level};
use rekindle_statemachine::shared::Shared;

use super::changes::{Change, Variant};

const OTHER_PROTOCOL: &str = "the protocol has changed";
const SKIPS_PATCHES: &str = "skips the new patches, even if it has yet to reach them\
    ; hint: if it must take the change, release that without a patch, and keep old workers for the sessions past it";
/// A reply has at most this many different patches to write.
const SUGGESTED_PATCHES: usize = 4;

/// A protocol to which the session fits.
pub(crate) struct Candidate {
    pub(crate) compiled: Shared<Network>,
    /// With the session's role ids.
    pub(crate) network: Shared<Network>,
    places: Vec<Places>,
    /// The session after the move, if that changes more than its revision.
    pub(crate) moved: Option<AppSession>,
    /// It turns new patches on, which only a trial without any remark allows.
    is_optional: bool,
}

/// Why a session does not fit.
#[derive(Clone, Default)]
struct Obstacle {
    /// Empty unless it concerns the messages of one role.
    role: String,
    text: String,
}

impl From<String> for Obstacle {
    fn from(text: String) -> Self {
        Obstacle { role: String::new(), text }
    }
}

/// The ways in which a session may move, before its trials.
pub(crate) struct Prospects {
    change: Arc<Change>,
    /// The preferred one is first.
    candidates: VecDeque<Candidate>,
    obstacle: Obstacle,
    /// A loop whose head the session can still reach.
    border: Option<String>,
    has_old_code: bool,
    /// The role whose checkpoint rules out the new patches, which the session's messages fit.
    hiding_role: Option<String>,
}

pub(crate) enum Route {
    Now(Box<Candidate>),
    AtLoop(String),
    /// The session does not fit the protocol.
    Misfit,
    None,
}

/// Whether and how a session can move.
pub struct Verdict {
    pub(crate) finding: Finding,
    pub(crate) route: Route,
    pub(crate) patches_off: BTreeSet<String>,
    /// The `patch` blocks with which a session that does not fit could move.
    pub(crate) suggested_patch: Option<String>,
}

impl From<Finding> for Verdict {
    fn from(finding: Finding) -> Self {
        Verdict { finding, route: Route::None, patches_off: BTreeSet::new(), suggested_patch: None }
    }
}

impl Prospects {
    /// Both specs are those of the session's workflow.
    pub(crate) fn new(
        change: Arc<Change>,
        session: &AppSession,
        specs: (&RevisionSpec, &RevisionSpec),
        level: Level,
    ) -> Self {
        let (mut candidates, mut obstacle, mut border) = (VecDeque::new(), Obstacle::default(), None);
        let has_run = session.placement.epoch.0 > 0;
        let unpatched = change.unpatched.as_ref().map_err(Clone::clone);
        let last = change.patched.as_ref().filter(|_| !has_run).map_or(unpatched, Ok);
        let mut hiding_role = None;
        if let Some(variant) = change.patched.as_ref().filter(|_| has_run)
            && check_protocol(session, specs, variant).is_ok()
        {
            let fitting = |past| candidate(&change, (variant, past), session, specs, level).ok();
            match moves::past(session, specs.0).without_checkpoints() {
                Ok(past) => candidates.extend(fitting(Some(past))),
                Err(role) => hiding_role = fitting(None).map(|it| declared_name(it.network.role_name(role)).to_owned()),
            }
        }
        match last.and_then(|variant| check_protocol(session, specs, variant).map(|()| variant)) {
            Ok(variant) => {
                let is_same = reshaping::has_same_machines(&variant.renumbered, session.network(specs.0));
                if has_run && (!is_same || session.host().is_some()) {
                    border = reshaping::open_border(session, specs.0, &variant.renumbered);
                }
                match candidate(&change, (variant, None), session, specs, level) {
                    Ok(candidate) => candidates.push_back(candidate),
                    Err(Obstacle { role, text }) => {
                        obstacle = Obstacle { role, text: format!("{OTHER_PROTOCOL}: {text}") }
                    }
                }
            }
            Err(text) => obstacle = text.into(),
        }
        Prospects { change, candidates, obstacle, border, has_old_code: true, hiding_role }
    }

    /// Rules out the head of a loop, to which only the session's old code could take it.
    #[must_use]
    pub(crate) fn with_old_code(self, has_old_code: bool) -> Self {
        Prospects { has_old_code, ..self }
    }

    /// The verdict for a session that keeps running, if it can move at the head of a loop.
    pub(crate) fn at_loop(&self) -> Option<Verdict> {
        let border = self.border.clone().filter(|_| self.has_old_code)?;
        let patches_off = self.change.unpatched.as_ref().map(|it| it.compiled.patches_off()).unwrap_or_default();
        Some(Verdict { route: Route::AtLoop(border), patches_off, ..Finding::Compatible.into() })
    }

    /// The candidate whose trial is next. Without one, [`Prospects::last_resort`] is the verdict.
    pub(crate) fn candidate(&self) -> Option<&Candidate> {
        self.candidates.front()
    }

    /// The role whose messages do not fit.
    pub(crate) fn misfit_role(&self) -> &str {
        &self.obstacle.role
    }

    /// Takes the finding of the candidate's trial. `None` if the next candidate has to be tried.
    pub(crate) fn judge(&mut self, finding: Finding) -> Option<Verdict> {
        let candidate = self.candidates.pop_front().filter(|it| !it.is_optional || finding == Finding::Compatible)?;
        let at_loop = self.at_loop().filter(|_| !candidate.places.is_empty());
        Some(match (finding, at_loop) {
            (Finding::Differs(_) | Finding::Unchecked(_), Some(at_loop)) => at_loop,
            (finding @ Finding::Differs(_), None) => finding.into(),
            (Finding::Compatible, _) => {
                let reason = |role| {
                    format!("a checkpoint of role `{role}` hides its earlier calls, so the session {SKIPS_PATCHES}")
                };
                candidate
                    .into_verdict(self.hiding_role.take().map(reason).map_or(Finding::Compatible, Finding::Unverified))
            }
            (finding, _) => candidate.into_verdict(finding),
        })
    }

    /// The verdict if no trial can run here, for this reason. The session's patches are those of its best candidate.
    pub(crate) fn untried(mut self, reason: &str) -> Verdict {
        match self.candidates.pop_front() {
            Some(candidate) => candidate.into_verdict(Finding::Unchecked(reason.to_owned())),
            None => self.last_resort(),
        }
    }

    /// The verdict for a session that cannot move at once.
    pub(crate) fn last_resort(&self) -> Verdict {
        self.at_loop().unwrap_or_else(|| {
            let hint = self.border.as_ref().map(|border| {
                format!(
                    "; hint: while a worker of its version runs, `rekindle session upgrade` moves it at loop `{border}`"
                )
            });
            let finding = Finding::Differs(format!("{}{}", self.obstacle.text, hint.unwrap_or_default()));
            let is_misfit = self.obstacle.text.starts_with(OTHER_PROTOCOL);
            let suggested_patch = is_misfit.then(|| self.change.suggested_patch()).flatten();
            Verdict { route: Route::Misfit, suggested_patch, ..finding.into() }
        })
    }
}

impl Candidate {
    /// `None` if only the session's revision changes. `session` has the binding that it is to get.
    pub(crate) fn command(self, session: &AppSession, (revision, target): (RevisionId, &RevisionSpec)) -> Option<Move> {
        self.moved.is_some().then(|| Move {
            id: session.id.clone(),
            tried_at: (session.generation, session.placement.epoch, session.revision),
            revision,
            network: Some(self.compiled).filter(|network| *network != target.network),
            places: self.places,
            versions: session.binding.versions.clone(),
            resize: None,
        })
    }

    fn into_verdict(self, finding: Finding) -> Verdict {
        Verdict { patches_off: self.compiled.patches_off(), route: Route::Now(Box::new(self)), ..finding.into() }
    }
}

/// Verifies what both kinds of move require.
fn check_protocol(
    session: &AppSession,
    specs: (&RevisionSpec, &RevisionSpec),
    variant: &Variant,
) -> Result<(), String> {
    reshaping::check_target(specs, &variant.compiled).map_err(|refusal| refusal.to_string())?;
    let current = session.network(specs.0);
    let is_removed = |(name, is_on): &(&String, &bool)| !**is_on && !variant.compiled.patches.contains_key(*name);
    // A release that withdraws the patch gives the session the protocol that it already has.
    match current
        .patches
        .iter()
        .find(is_removed)
        .filter(|_| !reshaping::has_same_machines(&variant.renumbered, current))
    {
        Some((name, _)) => Err(format!(
            "it runs with patch `{name}` off, and the protocol no longer has that patch; hint: keep the patch until the session has finished"
        )),
        None => Ok(()),
    }
}

/// `restarted` is the session's past without its checkpoints, if it is to take new patches.
fn candidate(
    change: &Change,
    (variant, restarted): (&Variant, Option<Past>),
    session: &AppSession,
    specs: (&RevisionSpec, &RevisionSpec),
    level: Level,
) -> Result<Candidate, Obstacle> {
    let (compiled, current) = (variant.compiled.clone(), session.network(specs.0));
    let unchanged = |network: &Shared<Network>| Candidate {
        compiled: compiled.clone(),
        network: network.clone(),
        places: Vec::new(),
        moved: None,
        is_optional: false,
    };
    if session.placement.epoch.0 == 0 {
        return Ok(unchanged(&compiled));
    }
    if variant.renumbered == *current && (session.reshape.is_none() || !level.has(Feature::Moves)) {
        return Ok(unchanged(current));
    }
    if !level.has(Feature::Moves) {
        return Err(format!(
            "a session moves to another protocol at once only from feature level {} on",
            Feature::Moves.since()
        )
        .into());
    }
    let is_optional = restarted.is_some();
    let places = if !is_optional && reshaping::has_same_machines(&variant.renumbered, current) {
        Vec::new()
    } else {
        let places = change.places(variant, &restarted.unwrap_or_else(|| moves::past(session, specs.0)));
        places.map_err(|misfit| Obstacle { text: misfit.to_string(), role: misfit.role })?
    };
    let moved = moves::moved(session, specs, &compiled, &places)?;
    Ok(Candidate { places, moved: Some(moved), is_optional, ..unchanged(&variant.renumbered) })
}

/// Adds a session's verdict to a reply, which lists at most `limit` sessions of each kind.
pub fn count_verdict(reply: &mut v1::DeployCheckReply, id: String, verdict: Verdict, limit: usize) {
    for patch in &verdict.patches_off {
        join(&mut reply.patches_off, patch, &id, limit);
    }
    if let Route::AtLoop(border) = &verdict.route {
        join(&mut reply.loops, border, &id, limit);
    }
    let patches = &mut reply.suggested_patches;
    let patch = verdict.suggested_patch.filter(|patch| patches.len() < SUGGESTED_PATCHES && !patches.contains(patch));
    patches.extend(patch);
    let (count, listed, reason) = match verdict.finding {
        Finding::Compatible | Finding::Rehearsed(_) => (&mut reply.compatible, &mut reply.same_sessions, String::new()),
        Finding::Changed(reason) => {
            reply.compatible += 1;
            (&mut reply.changed, &mut reply.changed_sessions, reason)
        }
        Finding::Unverified(reason) => {
            reply.compatible += 1;
            (&mut reply.unverified, &mut reply.unverified_sessions, reason)
        }
        Finding::Differs(reason) => (&mut reply.incompatible, &mut reply.incompatible_sessions, reason),
        Finding::Unchecked(reason) => (&mut reply.unchecked, &mut reply.unchecked_sessions, reason),
    };
    *count += 1;
    listed.extend((listed.len() < limit).then_some(v1::CheckedSession { id, reason }));
}

fn join(groups: &mut Vec<v1::SessionGroup>, name: &str, id: &str, limit: usize) {
    let at = groups.binary_search_by(|group| group.name.as_str().cmp(name)).unwrap_or_else(|at| {
        groups.insert(at, v1::SessionGroup { name: name.to_owned(), ..Default::default() });
        at
    });
    let group = &mut groups[at];
    group.count += 1;
    if group.sessions.len() < limit {
        group.sessions.push(id.to_owned());
    }
}
