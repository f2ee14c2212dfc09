import { isDeepStrictEqual } from "node:util";

import type { Role } from "../../app.js";
import { digestOf } from "../../codecs/digests.js";
import { type Payload, checkSize } from "../../codecs/envelope.js";
import * as exact from "../../codecs/exact.js";
import type { SavedPatches } from "../matching/patches.js";
import type { SavedSetup } from "../matching/setup.js";
import type { Dispatching, Position } from "../replay/progress.js";
import type { Waits } from "../replay/waits.js";
import type { StepOwner } from "../steps/attempt.js";
import { type Compensation, UNDO, splitUndo } from "../steps/compensations.js";
import type { SavedDoubts } from "../steps/doubts.js";

/** A nondeterministic role saves a larger state only when the agent asks, or for an effect. */
const SMALL_CHECKPOINT_BYTES = 64 << 10;
/** For so many rounds after its start and after each effect, it expects an effect, and encodes a state of up to this size. */
const ALERT_ROUNDS = 16;
const ALERT_CHECKPOINT_BYTES = 4 << 20;
/** A role gets a warning once children or waits have prevented a due checkpoint so many times in a row. */
const MAX_DELAYS = 10;

interface Checkpoint {
  state: unknown;
  position: Position;
  compensations: Compensation<string>[];
  /** The role's time. The agent's is later if an abandoned timer fired while the checkpoint was on its way. */
  nowMs?: number;
  patches?: SavedPatches;
  setup?: SavedSetup;
  doubts?: SavedDoubts;
}

/** Decides when a role saves a checkpoint, and what that holds. */
export class Checkpoints {
  #isDue = false;
  /** While positive, the role is at a place to which it could not return from a checkpoint. */
  #holds = 0;
  /** The role continues in another process after its next checkpoint. */
  #stops = false;
  #lastBytes = 0;
  #delays = 0;
  #hasActed = false;
  #roundsSinceEffect = 0;
  /** The number of calls that the role had made at its last checkpoint. */
  #calls = 0;
  /** Sends the last checkpoint, which was not due. */
  #held: (() => void) | undefined;
  /** Why the agent lacks the last checkpoint. */
  #omission: string | undefined;
  /** The encoded state from which the role resumes, until its first checkpoint. */
  #restoredBody: Buffer | undefined;
  #restored: unknown;
  #restoredDigest: number | undefined;
  #readsRestored = false;

  /** @param isQuiet Whether nothing is pending except abandoned timers, which a checkpoint drops. */
  constructor(
    private readonly instance: StepOwner & { readonly waits: Waits },
    private readonly role: Role | undefined,
    private readonly isQuiet: () => boolean,
  ) {}

  get restored(): unknown {
    this.#readsRestored = true;
    this.instance.progress.draws.landmarks.isEarly = false;
    return this.#restored;
  }

  /** Whether the agent has the last checkpoint, and the role has made no call since. */
  get isCurrent(): boolean {
    return this.#omission === undefined && this.#calls === this.instance.progress.calls;
  }

  /** Whether the role's checkpoints hold choices that it could not make again, which have to be stored before an effect. */
  get #holdsChoices(): boolean {
    return this.role?.isNondeterministic === true;
  }

  restore(checkpoint: Payload): void {
    const saved = exact.decode({ ...checkpoint, contentType: splitUndo(checkpoint.contentType)[0] }) as Checkpoint;
    this.instance.progress.restore(saved.position, saved.nowMs);
    this.instance.compensations.restore(saved.compensations);
    this.instance.patches.restore(saved.patches);
    this.instance.setup.restore(saved.setup);
    this.instance.doubts.restore(saved.doubts);
    this.#restored = saved.state;
    if (saved.setup !== undefined) this.#restoredDigest = digestOf(saved.state);
    if (this.#holdsChoices) this.#restoredBody = exact.encode(saved.state).body;
  }

  makeDue({ stop }: { stop?: boolean } = {}): void {
    this.#isDue = true;
    this.#stops ||= stop === true;
  }

  /** Prevents checkpoints until the returned function is called. */
  hold(): () => void {
    this.#holds += 1;
    return () => void (this.#holds -= 1);
  }

  /** Precedes a call that is an effect, or may lead to one. Sends the last checkpoint if it was held back. */
  precede(isEffect: boolean): void {
    const { link, progress, gate } = this.instance;
    if (gate.cancellation) return;
    if (this.#calls === progress.calls) this.#held?.();
    this.#held = undefined;
    if (!isEffect || !this.#holdsChoices) return;
    this.#hasActed = true;
    this.#roundsSinceEffect = 0;
    if (this.#omission === undefined) return;
    link.warnOnce(
      `the checkpoint before an effect is not stored, because ${this.#omission}; after a failure, the role resumes at an ` +
        "earlier one and may choose differently",
    );
  }

  /** Saves the state of a wait. */
  async passUnthrottled(state: unknown): Promise<void> {
    this.makeDue();
    await this.pass(state, undefined);
    this.precede(false);
    if (this.#omission === undefined || !this.#holdsChoices) return;
    this.instance.link.warnOnce(`the state of a wait is not saved, because ${this.#omission}`);
  }

  /** See `Context.checkpoint`. */
  async pass(state: unknown, dispatching: Dispatching | undefined): Promise<void> {
    const { progress, waits, patches, setup } = this.instance;
    if (waits.inbox.hasRequests) await waits.inbox.settle();
    setup.passCheckpoint(() => digestOf(state) === this.#restoredDigest);
    patches.passCheckpoint(progress.calls);
    if (!this.instance.gate.cancellation) this.instance.doubts.passCheckpoint();
    const maySave = this.#count(state, dispatching !== undefined);
    this.followEdition();
    if (maySave === undefined) return;
    const isSmall = this.#lastBytes <= SMALL_CHECKPOINT_BYTES;
    const isAlert = this.#roundsSinceEffect++ < ALERT_ROUNDS && this.#lastBytes <= ALERT_CHECKPOINT_BYTES;
    if (this.role?.checkpointEvery && progress.passes % this.role.checkpointEvery === 0) this.#isDue = true;
    if ((this.role?.savesEveryRound && isSmall) || (this.#hasActed && isAlert)) this.#isDue = true;
    this.#calls = progress.calls;
    this.#held = undefined;
    this.#omission = this.#obstacle(state);
    this.#delays = this.#isDue && (waits.children.hasRequests || waits.inbox.hasRequests) ? this.#delays + 1 : 0;
    if (this.#delays === MAX_DELAYS && !this.#holdsChoices) {
      this.instance.link.warnOnce(
        "`ctx.checkpoint` saves nothing while a child or a wait for a signal is pending, so the journal grows: start children with " +
          "`detach: true`, and let them signal their results",
      );
    }
    if (this.#omission !== undefined) return;
    this.instance.losses.report();
    if (maySave && this.#isDue) {
      this.#prepare(state, dispatching, this.#stops || undefined)();
      if (this.#stops) await waits.stop();
    } else if (this.#holdsChoices && (isSmall || isAlert || this.#isDue)) {
      this.#omission = "it was not due, and the role made another call first";
      try {
        this.#held = this.#prepare(state, dispatching, undefined);
      } catch (error) {
        this.#omission = `it cannot be encoded (${(error as Error).message})`;
      }
    } else {
      this.#omission = "its state is too large to save in every round";
    }
  }

  /** Is called where the role may change its edition. A stop treats the role's children by the edition that the cluster has stored. */
  followEdition(): void {
    const { edition, progress, backlog, gate, waits } = this.instance;
    const mayChange = (): boolean => !(gate.cancellation || waits.awaitsTimer || backlog.isOutstanding(progress.position.checkpointCalls));
    edition.follow(progress.passes, mayChange);
  }

  /** Like `Progress.passCheckpoint`, but a restored role that has made a new choice does not repeat its checkpoint. */
  #count(state: unknown, isInDispatch: boolean): boolean | undefined {
    const { progress } = this.instance;
    const restored = this.#restoredBody;
    this.#restoredBody = undefined;
    const maySave = progress.passCheckpoint(isInDispatch);
    const hasChosen = maySave === undefined && restored?.equals(exact.encode(state).body) === false;
    return hasChosen ? progress.passCheckpoint(isInDispatch) : maySave;
  }

  /** Why the role could not resume here. */
  #obstacle(state: unknown): string | undefined {
    const { progress, gate } = this.instance;
    // The role would take such a restore for its first start, and repeat the calls before its loop.
    if (state === undefined && this.#readsRestored && !progress.position.loopComesFirst) return "its state is undefined";
    if (gate.cancellation) return "the session is stopping";
    return this.#holds > 0 || !this.isQuiet() ? "a call or a callback was pending" : undefined;
  }

  /** Encodes a checkpoint, and returns the function that sends it. */
  #prepare(state: unknown, dispatching: Dispatching | undefined, stopped: true | undefined): () => void {
    const { start, link, progress, waits, patches, setup } = this.instance;
    if (progress.sources.clock !== undefined) this.instance.sources?.clock.noteCheckpoint();
    const compensations = this.instance.compensations.save();
    const saved: Checkpoint = { state, position: progress.save(dispatching), compensations, nowMs: progress.nowMs };
    saved.patches = patches.save();
    if (!setup.isEmpty) saved.setup = setup.save();
    if (!this.instance.doubts.isEmpty) saved.doubts = this.instance.doubts.save();
    const encoded = checkSize(exact.encodeShared(saved), "the checkpoint");
    const mark = compensations.length > 0 && start.undo !== undefined ? UNDO : "";
    const marked = ({ contentType, body }: Payload): Payload => ({ contentType: contentType + mark, body });
    const { exclusions } = progress;
    // A role that resumes here must know which of the lines that it passes before its next call are in the loop.
    const corrected = (): Payload => {
      if (progress.exclusions === exclusions && isDeepStrictEqual(saved.setup, setup.save())) return marked(encoded);
      const copy = exact.decode(encoded) as Checkpoint;
      return marked(exact.encodeShared({ ...copy, setup: setup.save(), position: { ...copy.position, ...progress.prologues } }));
    };
    this.#lastBytes = encoded.body.length;
    return () => {
      setup.awaitNext();
      if (stopped || (!progress.hasPrologue && setup.isEmpty)) link.write({ type: "checkpoint", stopped }, corrected());
      else link.writeCheckpointLater(corrected);
      this.#isDue = this.#stops && !stopped;
      this.#omission = undefined;
      waits.clear();
    };
  }
}
