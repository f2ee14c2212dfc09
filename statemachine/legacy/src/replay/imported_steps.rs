//! Starts a session from a snapshot that contains steps.

use rekindle_model::ids::Generation;
use rekindle_model::import::SavedStep;
use rekindle_model::reply::{EntryReply, Rejection};

use crate::directive::DirectiveChange;
use crate::replay::Replay;
use crate::rules::start::Launch;
use crate::steps::Steps;

impl Replay<'_> {
    /// Handles [`Command::StartSessionWithSteps`](crate::Command::StartSessionWithSteps).
    pub(crate) fn start_session_with_steps(
        &mut self,
        generation: Generation,
        launch: &Launch<'_>,
        steps: &[Vec<SavedStep>],
        effects: &mut Vec<DirectiveChange>,
    ) -> Result<EntryReply, Rejection> {
        if steps.len() != launch.from.len() {
            return Err(Rejection::invalid("the snapshot must list the steps of each of its roles"));
        }
        let steps: Vec<Steps> = steps.iter().map(|saved| Steps::inherit(saved)).collect::<Result<_, _>>()?;
        match self.start_session(generation, launch, effects)? {
            EntryReply::Done => self.on(launch.session, |_, session| {
                session.roles.iter_mut().zip(steps).for_each(|(role, steps)| role.steps = steps);
                Ok(EntryReply::Done)
            }),
            // The session existed before, and has its own steps.
            reply => Ok(reply),
        }
    }
}
