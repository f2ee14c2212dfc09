//! Starts a session from a snapshot that contains steps. Only logs of deployment-file sessions (up to 0.8.0) use this.

use crate::deployment::effect::Effect;
use crate::deployment::rules::context::EntryMeta;
use crate::deployment::rules::start::Launch;
use crate::deployment::saved::SavedStep;
use crate::deployment::steps::Steps;
use crate::ids::Generation;
use crate::machine::StateMachine;
use crate::reply::{Rejection, Reply};

impl StateMachine {
    /// Handles [`Command::StartSessionWithSteps`](crate::command::Command::StartSessionWithSteps).
    pub(crate) fn start_session_with_steps(
        &mut self,
        meta: EntryMeta,
        generation: Generation,
        launch: &Launch<'_>,
        steps: &[Vec<SavedStep>],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Rejection> {
        if steps.len() != launch.from.len() {
            return Err(Rejection::invalid("the snapshot must list the steps of each of its roles"));
        }
        let steps: Vec<Steps> = steps.iter().map(|saved| Steps::inherit(saved)).collect::<Result<_, _>>()?;
        match self.start_session(meta, generation, launch, effects)? {
            Reply::Done => self.on(meta, launch.session, |_, session| {
                session.roles.iter_mut().zip(steps).for_each(|(role, steps)| role.steps = steps);
                Ok(Reply::Done)
            }),
            // The session existed before, and has its own steps.
            reply => Ok(reply),
        }
    }
}
