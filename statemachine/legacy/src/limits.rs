//! Defines the size and count limits under which releases up to 0.8.0 ran deployment files. A log replays only with the same values.

use rekindle_protocol::image::{Image, Machine, RoleId};

/// Protocols registered.
pub const PROTOCOLS: usize = 1_024;
/// Resumption states in a recovery table, summed over all its rows.
pub const TABLE_ENTRIES: usize = 1 << 18;

/// Values of a label that placement considers for each role that is spread over them.
pub const SPREAD_VALUES: usize = 64;
/// Agents that placement considers for each such value: the least loaded ones.
pub const SPREAD_AGENTS: usize = 4;
/// Sessions that one entry places, or removes an agent from. The rest is left to
/// `CatchUp`.
pub const SESSIONS_AT_ONCE: usize = 16;
/// Sessions that have not ended.
pub const SESSIONS: usize = 1 << 17;
/// Sessions that wait for an agent. At the limit, a new session that would have to wait is rejected.
pub const WAITING_SESSIONS: usize = 256;
/// Ended sessions of deployment files that stay in memory; older ones move to the history on disk.
pub const ENDED_SESSIONS: usize = 256;
/// Bytes of the path of a session's directory.
pub const DIRECTORY_BYTES: usize = 4_096;
/// Bytes of the commands and environments of all roles of a session.
pub const COMMAND_BYTES: usize = 256 * 1_024;
/// `max_restarts` of a budget.
pub const RESTARTS: u32 = 1_000;
/// Events of one role since the stable line, which a recovery has to analyze. Agents block a worker before it reaches
/// this.
pub const HISTORY: usize = 1 << 20;
/// Events of all roles of a session since the stable line. Each role gets a share: see [`history_of`].
pub const SESSION_HISTORY: usize = 1 << 24;
/// The minimum share of [`SESSION_HISTORY`] for one role.
pub const MIN_HISTORY: usize = 4_096;
/// Agents that a role avoids because they could not run it. When reached: oldest is eligible again.
pub const AVOIDED_AGENTS: usize = 16;
/// How long such an agent is avoided if there is another one, in milliseconds of entry time.
pub const AVOID_AGENT_MS: u64 = 30 * 1_000;
/// How long a role avoids an agent that was out of descriptors, processes or memory, if its current agent is also exhausted and is no
/// busier.
pub const AVOID_EXHAUSTED_AGENT_MS: u64 = 5 * 60 * 1_000;
/// Expected events that a violation lists. When reached: truncated.
pub const EXPECTED: usize = 64;

/// The highest line length, and thus message size, that a session may configure.
pub const LINE_BYTES: usize = 64 << 20;
/// Bytes of one checkpoint in the log; larger ones are in a blob store.
pub const CHECKPOINT_BYTES: usize = 64 * 1_024;
/// Checkpoints kept for a role past the stable line. If the line stalls, all roles thin out older ones in the same way.
pub const CHECKPOINTS: usize = 64;
/// Bytes of all checkpoints and signals of all sessions. When reached: workers wait for space; checkpoints that advance
/// a stable line may use twice this.
pub const CHECKPOINT_TOTAL_BYTES: u64 = 512 * 1_024 * 1_024;

/// Signals of an external role since the stable line.
pub const SIGNALS: usize = 4_096;
/// Bytes of one signal.
pub const SIGNAL_BYTES: usize = 64 * 1_024;
/// Bytes of all of a role's signals since the stable line.
pub const SIGNALS_BYTES: usize = 1 << 20;

/// Recorded steps of a role: those since the stable line, and those that have no result or that a failure undid. When
/// reached: older half of the rolled-back records deleted; then the worker blocks.
pub const STEPS: usize = 16_384;
/// Bytes of their results. When reached: older half of the rolled-back records deleted; then the worker blocks.
pub const STEPS_BYTES: usize = 16 << 20;
/// Bytes of a step's key. When reached: the worker is killed.
pub const STEP_KEY_BYTES: usize = 256;
/// Bytes of a step's result. When reached: the worker is killed.
pub const STEP_RESULT_BYTES: usize = 64 * 1_024;

/// Unreleased outputs of a role; separately, released outputs that are kept for readers. When reached: the worker
/// blocks; oldest released outputs deleted.
pub const OUTPUTS: usize = 16_384;
/// Bytes of outputs, for each of those two groups. When reached: the worker blocks; oldest released outputs deleted.
pub const OUTPUTS_BYTES: usize = 16 << 20;
/// Bytes of one output. When reached: the worker is killed.
pub const OUTPUT_BYTES: usize = 64 * 1_024;
/// Bytes of outputs that each role of an ended session keeps as long as the session is remembered. When reached: older
/// ones count towards the next limit.
pub const OUTPUTS_LEFT_BYTES: usize = 1 << 20;
/// Bytes of outputs beyond that, of all ended sessions together. The sessions that ended first lose theirs first.
pub const ENDED_OUTPUTS_BYTES: usize = 128 << 20;
/// Steps of a role without a result that are remembered after the stable line has passed them. When reached: the oldest
/// is deleted.
pub const OPEN_STEPS: usize = 256;
/// Messages to an external role since the stable line whose digests are remembered. When reached: oldest deleted; if a
/// rollback repeats it, it needs a new answer.
pub const QUESTIONS: usize = 8_192;

/// Recoveries of a session that are remembered, the open one included. When reached: the oldest is deleted.
pub const RECOVERIES: usize = 64;
/// Events of a session that are remembered for watchers. When reached: the oldest is deleted.
pub const EVENTS: usize = 512;
/// Stderr tails that are kept per session. When reached: the oldest is deleted.
pub const STDERR_TAILS: usize = 16;

/// The number of events that a role may perform past the stable line. Its share of the session's limit is proportional
/// to the edges of its machine, so a role that does more per round may do more.
pub fn history_of(image: &Image, role: RoleId) -> usize {
    let size = |machine: &Machine| machine.states.iter().map(|state| state.edges.len()).sum::<usize>();
    let (own, all) = (image.machine(role).map_or(0, size), image.machines.iter().map(size).sum::<usize>());
    (SESSION_HISTORY / all.max(1)).saturating_mul(own).clamp(MIN_HISTORY, HISTORY)
}

#[cfg(test)]
mod tests {
    use rekindle_protocol::image::{Action, Direction, Edge, State, StateId};

    use super::*;

    /// A role that repeatedly sends to each of `peers` roles in turn.
    fn sender(peers: u16) -> Machine {
        let state = |peer: u16| {
            let action =
                Action { direction: Direction::Send, peer: RoleId(peer), label: String::new(), payload: vec![] };
            let to = StateId(u32::from(peer + 1) % u32::from(peers));
            State { name: String::new(), edges: vec![Edge { action, to }], border: false }
        };
        Machine { initial: StateId(0), states: (0..peers).map(state).collect() }
    }

    #[test]
    fn the_busiest_role_gets_the_largest_share_of_the_event_limit() {
        let image = |machines: Vec<Machine>| Image {
            name: String::new(),
            roles: machines.iter().map(|_| String::new()).collect(),
            machines,
        };
        let few = image(vec![sender(1); 16]);
        assert!(few.role_ids().all(|role| history_of(&few, role) == HISTORY), "sixteen are as free as one");
        let mut machines = vec![sender(1); 1_000];
        machines.push(sender(1_000));
        let star = image(machines);
        assert_eq!(
            (history_of(&star, RoleId(1_000)), history_of(&star, RoleId(0))),
            (HISTORY, SESSION_HISTORY / 2_000)
        );
        assert!(star.role_ids().map(|role| history_of(&star, role)).sum::<usize>() <= SESSION_HISTORY);
    }
}
