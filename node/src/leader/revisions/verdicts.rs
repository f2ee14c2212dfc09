//! Decides whether and how a session can move to another revision of its app. Checks, upgrades and rollouts all use
//! this result.
//!
//! The session tries the revision's new patches first, then its protocol without them. If neither fits and passes its trial, its old
//! code may still take it to the head of a loop. Either move has a warning, or is refused, if the change may concern messages that a checkpoint hides.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use rekindle_model::command::Move;
use rekindle_model::directive::Finding;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::Session;
use rekindle_model::shared::Shared;
use rekindle_proto::v1;
use rekindle_protocol::fit::{Doubt, Past};
use rekindle_protocol::network::{Network, declared_name};
use rekindle_statemachine::rules::lifecycle::{moves, reshaping};

use super::changes::{Change, Position, Variant};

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
    position: Position,
    /// The session after the move, if that changes more than its revision.
    pub(crate) moved: Option<Session>,
    patches: NewPatches,
}

#[derive(Clone, Copy, PartialEq)]
enum NewPatches {
    /// The protocol has none, or they stay off.
    Absent,
    /// Only a trial without any remark turns them on.
    Optional,
    /// The session already follows them, so they are on unless its trial differs.
    Late,
}

/// Why a session does not fit.
#[derive(Clone, Default)]
struct Obstacle {
    /// The roles whose messages it concerns, if any.
    roles: Vec<String>,
    text: String,
    /// A change of the protocol is the cause.
    needs_patch: bool,
}

impl Obstacle {
    /// Names the change of the protocol as the cause.
    fn of_changed_protocol(roles: Vec<String>, text: &str) -> Self {
        Obstacle { roles, text: format!("{OTHER_PROTOCOL}: {text}"), needs_patch: true }
    }
}

impl From<String> for Obstacle {
    fn from(text: String) -> Self {
        Obstacle { text, ..Obstacle::default() }
    }
}

impl From<&Doubt> for Obstacle {
    fn from(doubt: &Doubt) -> Self {
        let roles = [&doubt.role].into_iter().chain(&doubt.miscounted_by).cloned().collect();
        Obstacle::of_changed_protocol(roles, &doubt.to_string())
    }
}

/// The ways in which a session may move, before its trials.
pub(crate) struct Prospects {
    change: Arc<Change>,
    /// The preferred one is first.
    candidates: VecDeque<Candidate>,
    /// The candidate with which the session could send a message too often or too seldom.
    miscounted: Option<Candidate>,
    obstacle: Obstacle,
    /// The loops whose heads the session can still reach.
    borders: Vec<String>,
    has_old_code: bool,
    is_forced: bool,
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
    /// The session does not fit, because the protocol has changed.
    pub(crate) needs_patch: bool,
    /// The `patch` blocks with which a session that does not fit could move.
    pub(crate) suggested_patch: Option<String>,
    /// The session does not fit, but an operator can force its move.
    pub(crate) can_force: bool,
}

impl From<Finding> for Verdict {
    fn from(finding: Finding) -> Self {
        Verdict {
            finding,
            route: Route::None,
            patches_off: BTreeSet::new(),
            needs_patch: false,
            suggested_patch: None,
            can_force: false,
        }
    }
}

impl Prospects {
    /// Both specs are those of the session's workflow.
    pub(crate) fn new(change: Arc<Change>, session: &Session, specs: (&RevisionSpec, &RevisionSpec)) -> Self {
        let (mut candidates, mut obstacle, mut borders) = (VecDeque::new(), Obstacle::default(), Vec::new());
        let has_run = session.placement.epoch.0 > 0;
        let unpatched = change.unpatched.as_ref().map_err(Clone::clone);
        let last = change.patched.as_ref().filter(|_| !has_run).map_or(unpatched, Ok);
        let (mut hiding_role, mut miscounted) = (None, None);
        if let Some(variant) = change.patched.as_ref().filter(|_| has_run)
            && check_protocol(session, specs, variant).is_ok()
        {
            let fitting = |past| candidate(&change, (variant, past), session, specs).ok();
            if change.is_late(session.has_unchecked_past) {
                candidates.extend(fitting(None).map(|it| Candidate { patches: NewPatches::Late, ..it }));
            } else {
                let name = |it: Candidate, role| declared_name(it.network.role_name(role)).to_owned();
                match moves::past(session, specs.0).without_checkpoints() {
                    Ok(past) => candidates.extend(fitting(Some(past))),
                    Err(role) => hiding_role = fitting(None).map(|it| name(it, role)),
                }
            }
        }
        match last.and_then(|variant| check_protocol(session, specs, variant).map(|()| variant)) {
            Ok(variant) => {
                let is_same = reshaping::has_same_machines(&variant.renumbered, session.network(specs.0));
                if has_run && (!is_same || session.host().is_some()) {
                    borders = reshaping::open_borders(session, specs.0, &variant.renumbered);
                }
                match candidate(&change, (variant, None), session, specs) {
                    Ok(candidate) => match candidate.position.doubt.as_ref().filter(|doubt| doubt.is_miscount()) {
                        Some(doubt) => {
                            obstacle = doubt.into();
                            miscounted = Some(candidate);
                        }
                        None => candidates.push_back(candidate),
                    },
                    Err(Obstacle { roles, text, .. }) => obstacle = Obstacle::of_changed_protocol(roles, &text),
                }
            }
            Err(text) => obstacle = text.into(),
        }
        Prospects {
            change,
            candidates,
            miscounted,
            obstacle,
            borders,
            has_old_code: true,
            is_forced: false,
            hiding_role,
        }
    }

    /// Rules out the head of a loop, to which only the session's old code could take it.
    #[must_use]
    pub(crate) fn with_old_code(self, has_old_code: bool) -> Self {
        Prospects { has_old_code, ..self }
    }

    /// Allows the moves after which the session could send a message too often or too seldom.
    pub(crate) fn force(&mut self) {
        self.candidates.extend(self.miscounted.take());
        self.is_forced = true;
    }

    /// The verdict for a session that keeps running, if it can move at the head of a loop.
    pub(crate) fn at_loop(&self) -> Option<Verdict> {
        let verdict = self.has_old_code.then(|| self.at_first_of(&self.borders)).flatten();
        verdict.filter(|verdict| matches!(verdict.route, Route::AtLoop(_)))
    }

    /// The verdict on a move at whichever of these loops the session reaches first. `None` if there are none.
    pub(crate) fn at_first_of(&self, borders: &[String]) -> Option<Verdict> {
        let route = Route::AtLoop(borders.first()?.clone());
        let doubt = self.doubt_at(borders);
        if let Some(doubt) = doubt.as_ref().filter(|doubt| doubt.is_miscount() && !self.is_forced) {
            return Some(Verdict { can_force: true, ..self.misfit(doubt.into()) });
        }
        let patches_off = self.change.unpatched.as_ref().map_or_default(|it| it.compiled.patches_off());
        Some(Verdict { route, patches_off, ..with_doubt(Finding::Compatible, doubt.as_ref()).into() })
    }

    fn doubt_at(&self, borders: &[String]) -> Option<Doubt> {
        Doubt::worst(borders.iter().filter_map(|border| self.change.doubt_at_loop(border)))
    }

    /// The candidate whose trial is next. Without one, [`Prospects::last_resort`] is the verdict.
    pub(crate) fn candidate(&self) -> Option<&Candidate> {
        self.candidates.front()
    }

    /// Whether the session fails to fit because of a role that `is_own` accepts. The empty name stands for no role.
    pub(crate) fn concerns(&self, is_own: impl Fn(&str) -> bool) -> bool {
        let roles = &self.obstacle.roles;
        roles.iter().any(|role| is_own(declared_name(role))) || roles.is_empty() && is_own("")
    }

    /// Why the session does not fit, if it has no candidate.
    pub(crate) fn obstacle(&self) -> &str {
        &self.obstacle.text
    }

    /// Takes the finding of the candidate's trial. `None` if the next candidate has to be tried.
    pub(crate) fn judge(&mut self, finding: Finding) -> Option<Verdict> {
        let candidate = self.candidates.pop_front()?;
        let is_declined = match candidate.patches {
            NewPatches::Absent => false,
            NewPatches::Optional => finding != Finding::Compatible,
            NewPatches::Late => matches!(finding, Finding::Differs(_)) && !self.candidates.is_empty(),
        };
        if is_declined {
            return None;
        }
        // The head of a loop is no safer for a miscount that an operator has forced, and the session may never reach it.
        let is_forced = candidate.position.doubt.as_ref().is_some_and(Doubt::is_miscount);
        let at_loop = self.at_loop().filter(|_| !candidate.position.places.is_empty() && !is_forced);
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
            let is_miscount = self.doubt_at(&self.borders).is_some_and(|doubt| doubt.is_miscount());
            let hint = self.borders.first().filter(|_| !is_miscount).map(|border| {
                format!(
                    "; hint: while a worker of its version runs, `rekindle session upgrade` moves it at loop `{border}`"
                )
            });
            let mut obstacle = self.obstacle.clone();
            obstacle.text.extend(hint);
            Verdict { can_force: self.miscounted.is_some(), ..self.misfit(obstacle) }
        })
    }

    fn misfit(&self, Obstacle { text, needs_patch, .. }: Obstacle) -> Verdict {
        let suggested_patch = needs_patch.then(|| self.change.suggested_patch()).flatten();
        Verdict { route: Route::Misfit, needs_patch, suggested_patch, ..Finding::Differs(text).into() }
    }
}

impl Candidate {
    /// `None` if only the session's revision changes. `session` has the binding that it is to get.
    pub(crate) fn command(self, session: &Session, (revision, target): (RevisionId, &RevisionSpec)) -> Option<Move> {
        let Position { places, doubt } = self.position;
        let doubt = doubt.map_or_default(|doubt| doubt.to_string());
        self.moved.is_some().then(|| Move {
            id: session.id.clone(),
            tried_at: (session.generation, session.placement.epoch, session.revision),
            revision,
            network: Some(self.compiled).filter(|network| *network != target.network),
            places,
            versions: session.binding.versions.clone(),
            resize: None,
            doubt,
        })
    }

    fn into_verdict(self, finding: Finding) -> Verdict {
        let finding = with_doubt(finding, self.position.doubt.as_ref());
        Verdict { patches_off: self.compiled.patches_off(), route: Route::Now(Box::new(self)), ..finding.into() }
    }
}

/// Adds a doubt to the finding with which a session moves. A reason may end with a hint, so the doubt comes first.
fn with_doubt(finding: Finding, doubt: Option<&Doubt>) -> Finding {
    let Some(doubt) = doubt else { return finding };
    let both = |reason: &str| if reason.is_empty() { doubt.to_string() } else { format!("{doubt}; {reason}") };
    match finding {
        Finding::Compatible => Finding::Unverified(both("")),
        Finding::Unverified(reason) => Finding::Unverified(both(&reason)),
        Finding::Changed(reason) => Finding::Changed(both(&reason)),
        Finding::Unchecked(reason) => Finding::Unchecked(both(&reason)),
        finding @ (Finding::Differs(_) | Finding::Rehearsed(_)) => finding,
    }
}

/// Verifies what both kinds of move require.
fn check_protocol(session: &Session, specs: (&RevisionSpec, &RevisionSpec), variant: &Variant) -> Result<(), String> {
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
    session: &Session,
    specs: (&RevisionSpec, &RevisionSpec),
) -> Result<Candidate, Obstacle> {
    let (compiled, current) = (variant.compiled.clone(), session.network(specs.0));
    let unchanged = |network: &Shared<Network>| Candidate {
        compiled: compiled.clone(),
        network: network.clone(),
        position: Position::default(),
        moved: None,
        patches: NewPatches::Absent,
    };
    if session.placement.epoch.0 == 0 {
        return Ok(unchanged(&compiled));
    }
    if variant.renumbered == *current && session.reshape.is_none() {
        return Ok(unchanged(current));
    }
    let patches = if restarted.is_some() { NewPatches::Optional } else { NewPatches::Absent };
    let position = if restarted.is_none() && reshaping::has_same_machines(&variant.renumbered, current) {
        Position::default()
    } else {
        let position = change.position(variant, &restarted.unwrap_or_else(|| moves::past(session, specs.0)));
        position.map_err(|it| Obstacle {
            text: it.to_string(),
            roles: [vec![it.role], it.others].concat(),
            needs_patch: false,
        })?
    };
    let moved = moves::moved(session, specs, &compiled, &position.places)?;
    Ok(Candidate { position, moved: Some(moved), patches, ..unchanged(&variant.renumbered) })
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
    listed.extend((listed.len() < limit).then_some(v1::CheckedSession {
        id,
        reason,
        needs_patch: verdict.needs_patch,
    }));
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
