//! Lists the deliberate bugs that tests can switch on, to verify that the simulation in `jepsen-tests` detects them.
//!
//! Invariant: no release contains them. They exist only with the `mutants` feature, which only tests enable; without
//! it, every check here is `false` at compile time.

/// An injectable bug. Each changes one line of the product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The recovery line leaves a role one event past the first message that it must not have received.
    LineOffByOne,
    /// The stable line is one event too high.
    StableLineTooHigh,
    /// A repeated request is carried out again.
    AnswersForgotten,
    /// A session fits a protocol in which one of its messages has another payload type.
    FitIgnoresPayloads,
    /// A session fits although a role that has returned has more to do.
    FitIgnoresReturn,
    /// A session fits although a buffered signal has lost its label.
    FitIgnoresSignals,
    /// A checkpoint with several places in the new protocol takes the first.
    FitGuessesPlace,
    /// A session fits although the new protocol cannot reach its earliest position.
    FitSkipsReachability,
    /// A session fits a protocol that lacks a role which has taken part.
    FitDropsUsedRole,
    /// The sends in a journal keep their old numbers in the new protocol.
    FitKeepsEdges,
    /// A session takes a new patch although a checkpoint hides a step.
    PatchIgnoresHiddenSteps,
    /// A role of a session that takes a new patch resumes at its checkpoint.
    PatchKeepsCheckpoints,
    /// A session moves without a warning although the new protocol lacks a message that a checkpoint hides.
    HiddenPastMayLeaveMachine,
    /// A session moves without a warning although the messages that a checkpoint hides lead to another place.
    HiddenPastMayEndElsewhere,
    /// Only the first arrival at a checkpoint's place is compared with the new protocol.
    HiddenPastHasNoRounds,
    /// A session fits although it could send a message more often than either protocol allows.
    MiscountAllowsMore,
    /// A session fits although it could send a message less often than either protocol allows.
    MiscountAllowsLess,
    /// The messages of the rounds before a checkpoint are not counted.
    MiscountHasNoRounds,
    /// A session that has moved with a warning takes a patch that was added late.
    LatePatchIgnoresDoubt,
    /// A session with a checkpoint takes a patch that changes no message.
    LatePatchMayBeEmpty,
    /// A misfit names only the first role that does not fit.
    MisfitNamesOneRole,
    /// The next instance of an application's role starts immediately after `abort`, and frames from the old instance are attributed to it.
    AbortedInstanceHeard,
    /// A timer that has fired is left out of the journal, so replay sets it again.
    TimerFiresTwice,
    /// Reusing the id of a finished application session starts a new session.
    IdRunsTwice,
    /// A standby takes over a role before the instance that it replaces has confirmed `abort`.
    StandbyActsEarly,
    /// The frame of a single copy of a replicated role takes effect.
    MinorityDelivered,
    /// A checkpoint of an application's role does not store the last message that it sent on each channel.
    InTransitNotStored,
    /// A checkpoint of an application's role deletes the next message that it would receive.
    StoredDeletedEarly,
    /// A checkpoint of an application's role deletes no stored message.
    StoredNeverDeleted,
    /// A rollback leaves a message in its channel although the send was undone.
    OrphanSurvives,
    /// A new home agent keeps a surviving instance although the response that it had received differs from the replayed one.
    SurvivorKeepsOrphan,
    /// An output is released before the stable line has passed it.
    OutputReleasedEarly,
    /// A rollback does not compensate a step that was running when it began.
    CompensationLost,
    /// An effect starts before the checkpoint that chose it is stored.
    ChoiceNotStored,
    /// An interrupted step with a compensation is forgotten instead of settled.
    NotSettled,
    /// A reversible leftover is compensated although an irreversible one rests on it.
    NoPivot,
    /// Leftovers are compensated oldest first.
    OldestUndoneFirst,
    /// A request claims a leftover with the same key, whatever its arguments are.
    ClaimsByKey,
    /// A claim does not wait for the leftover's predecessors.
    ClaimsInAnyOrder,
    /// A new effect runs although its role has kept leftovers.
    EffectPassesLeftovers,
    /// A session ends with kept leftovers, and does not report them.
    EndsWithLeftovers,
    /// A callback past the line keeps its token although no kept step contains it.
    CallbackSurvives,
    /// A nondeterministic role leaves its process although it has shown something since its checkpoint.
    EvictedAfterShowing,
    /// A step is granted in a worker with `max_steps` that has lent no place.
    StepWithoutPlace,
    /// A place counts as free while the start of its step is being recorded.
    PlaceTakenTwice,
    /// An agent keeps the places for which it has no step.
    SparePlaceKept,
    /// A session keeps its position in the queue for places, however many steps it runs.
    EndlessTurn,
    /// A role waits in a full worker although another has free places.
    WaitingRoleStays,
    /// A nondeterministic role leaves a full worker.
    NondeterministicRoleMoves,
    /// The instances of an attached worker restart as soon as its connection closes.
    ClosedSocketIsDeath,
    /// The sessions of a lost agent restart while its attached workers still have leases.
    WorkersDieWithAgent,
    /// Each assignment numbers its grants alike.
    GrantIdReused,
    /// A new agent ignores the grants of earlier ones.
    GrantsDieWithAgent,
    /// A worker is told to delete an outcome that is not durable yet.
    RecordedEarly,
    /// A draining worker may exit before its outcomes are durable.
    DrainedEarly,
    /// Sessions move back to an older version as soon as the newer one has no worker.
    RestartIsUndo,
    /// Another replica of an older version counts as its return.
    ReplicaIsReturn,
    /// An attempt that its process never got stays in doubt.
    UnstartedStaysInDoubt,
    /// A reclaimed attempt sends all its stream items again.
    StreamResentWhole,
    /// A step whose repeat is harmful is taken over after the lease.
    TakeoverAfterLease,
    /// Time without a leader counts towards a takeover.
    LeaderlessTimeCounts,
    /// The permit of an attached worker's attempt ends with the agent.
    PermitDiesWithAgent,
    /// A grant does not tell the worker when to cancel its attempt.
    GrantWithoutDeadline,
    /// An outcome is dropped at the takeover time, although nothing else has run the step.
    LapsedOutcomeDropped,
    /// A session does not list an attempt that was taken over.
    TakeoverNotListed,
    /// Under pipelined commit, an idempotent step starts before an earlier outcome is durable.
    EffectOutrunsOutcome,
    /// A stream item leaves before the outcome that led to it is durable.
    StreamOutrunsOutcome,
    /// A failed or compensable outcome reaches its role before it is durable.
    EveryOutcomeEarly,
    /// An early outcome stays unreported while its role waits.
    EarlyOutcomeLingers,
    /// Any number of read-only steps run without a commit.
    UnboundedTail,
    /// A replayed request takes the record at its count without a comparison.
    MatchesByCount,
    /// Equal requests take their records newest first.
    EqualRequestsReversed,
    /// A new request keeps a key that a record has.
    NewRequestReusesKey,
    /// A request counts as changed before its role is blocked.
    ChangedBeforeBlocked,
    /// A record is judged by the `on_change` of the request.
    JudgedByNewSetting,
    /// A replay continues past a step that fits a taken record better than its taker.
    BetterFitIgnored,
    /// A replay may omit an interrupted step that records no start.
    OmissionIgnored,
    /// A step runs under `on_change="pause"` before its request is durable.
    EffectOutrunsRequest,
    /// A stop is recorded ahead of an early result that the role has seen first.
    StopOvertakesResult,
    /// Exempt arguments are compared.
    VariesIgnored,
    /// An argument that the record lacks is a difference, although it has its default.
    AddedDefaultDiffers,
    /// An instance is not told of its open requests, so a patch takes effect before them.
    PatchPassesOpenRequests,
    /// The records past an accepted change of order are treated like those of any rollback.
    ReorderingRollsBack,
    /// Concurrent opaque calls are never reported.
    ShiftIgnored,
    /// A replay's outputs, published values and replies are not compared.
    ShownValuesIgnored,
    /// In a repair, a call claims its leftover although an effect before it is no longer made.
    RepairIgnoresDroppedEffects,
    /// In a repair, a call claims its leftover although a claimed effect now comes before it.
    RepairIgnoresNewOrder,
    /// In a repair, a new read runs while later effects stand.
    RepairReadsEarly,
    /// A signal to another session is delivered again if its step runs again.
    PostDeliveredAgain,
    /// A repair gives up an irreversible effect without a pause.
    RepairNeverPauses,
    /// An agent does not report the roles for whose workers a session waits.
    AbsentRoleNotAwaited,
    /// A session of several services leaves its agent without storing its messages.
    ReleasedWithoutMessages,
    /// A repair keeps an answer without an operator's decision.
    RepairKeepsAnswers,
    /// A resume keeps an answer that has arrived during the pause of a repair, without an operator's decision.
    ResumeKeepsAnswers,
    /// A repair keeps the URL of a changed question without an operator's decision.
    RepairKeepsUrls,
    /// The record of an offloaded session is deleted before a snapshot is past the entry that wrote it.
    RecordDeletedEarly,
    /// A change to the past of an offloaded session is lost.
    DeferredChangeDropped,
    /// A record is not compared with its digest.
    RecordTrusted,
}

impl Mutant {
    /// Whether this fault is injected.
    #[cfg(not(feature = "mutants"))]
    pub const fn is_injected(self) -> bool {
        false
    }

    /// Whether this bug is injected on this thread.
    #[cfg(feature = "mutants")]
    pub fn is_injected(self) -> bool {
        ACTIVE_MUTANT.get() == Some(self)
    }

    /// Injects this fault on the current thread, permanently. Returns `false` if this build does not support mutants.
    pub fn inject(self) -> bool {
        #[cfg(feature = "mutants")]
        ACTIVE_MUTANT.set(Some(self));
        cfg!(feature = "mutants")
    }
}

#[cfg(feature = "mutants")]
thread_local! {
    static ACTIVE_MUTANT: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Runs a closure with a bug injected on this thread.
#[cfg(feature = "mutants")]
pub fn with<T>(mutant: Mutant, run: impl FnOnce() -> T) -> T {
    ACTIVE_MUTANT.set(Some(mutant));
    let outcome = run();
    ACTIVE_MUTANT.set(None);
    outcome
}
