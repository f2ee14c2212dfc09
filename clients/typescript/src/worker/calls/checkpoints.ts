import type { Role } from "../../app.js";
import { type Payload, checkSize } from "../../codecs/envelope.js";
import * as exact from "../../codecs/exact.js";
import type { Dispatching, Position } from "../replay/progress.js";
import type { Waits } from "../replay/waits.js";
import type { StepOwner } from "../steps/attempt.js";
import { type Compensation, UNDO, splitUndo } from "../steps/compensations.js";

/** A nondeterministic role saves a larger state only when the agent asks. */
const SMALL_CHECKPOINT_BYTES = 64 << 10;

interface Checkpoint {
  state: unknown;
  position: Position;
  compensations: Compensation<string>[];
  /** The role's time. The agent's is later if an abandoned timer fired while the checkpoint was on its way. */
  nowMs?: number;
}

/** Decides when a role saves a checkpoint, and what that holds. */
export class Checkpoints {
  #isDue = false;
  /** While positive, the role is at a place to which it could not return from a checkpoint. */
  #holds = 0;
  /** The role continues in another process after its next checkpoint. */
  #stops = false;
  #isSmall = true;
  #restored: unknown;
  #readsRestored = false;

  /** @param isQuiet Whether nothing is pending except abandoned timers, which a checkpoint drops. */
  constructor(
    private readonly instance: StepOwner & { readonly waits: Waits },
    private readonly role: Role | undefined,
    private readonly isQuiet: () => boolean,
  ) {}

  get restored(): unknown {
    this.#readsRestored = true;
    return this.#restored;
  }

  restore(checkpoint: Payload): void {
    const saved = exact.decode({ ...checkpoint, contentType: splitUndo(checkpoint.contentType)[0] }) as Checkpoint;
    this.instance.progress.restore(saved.position, saved.nowMs);
    this.instance.compensations.restore(saved.compensations);
    this.#restored = saved.state;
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

  /** See `Context.checkpoint`. */
  async pass(state: unknown, dispatching: Dispatching | undefined): Promise<void> {
    const { start, link, progress, gate, waits } = this.instance;
    if (waits.inbox.hasRequests) await waits.inbox.settle();
    const maySave = progress.passCheckpoint(dispatching !== undefined);
    if (maySave === undefined) return;
    if (this.role?.checkpointEvery && progress.passes % this.role.checkpointEvery === 0) this.#isDue = true;
    if (this.role?.savesEveryRound && this.#isSmall) this.#isDue = true;
    // The role would take such a restore for its first start, and repeat the calls before its loop.
    const looksNew = state === undefined && this.#readsRestored && !progress.position.loopComesFirst;
    if (!maySave || looksNew || !this.#isDue || this.#holds > 0 || gate.cancellation || !this.isQuiet()) return;
    const compensations = this.instance.compensations.save();
    const saved: Checkpoint = { state, position: progress.save(dispatching), compensations, nowMs: progress.nowMs };
    const stopped = this.#stops || undefined;
    const encoded = checkSize(exact.encode(saved), "the checkpoint");
    const mark = compensations.length > 0 && start.undo !== undefined ? UNDO : "";
    const marked = ({ contentType, body }: Payload): Payload => ({ contentType: contentType + mark, body });
    const { draws } = progress;
    if (stopped || !draws.hasPrologue) {
      link.write({ type: "checkpoint", stopped }, marked(encoded));
    } else {
      // A role that resumes here must know which of the lines that it passes before its next call are in the loop.
      const { exclusions } = draws;
      link.writeCheckpointLater(() => {
        if (draws.exclusions === exclusions) return marked(encoded);
        const copy = exact.decode(encoded) as Checkpoint;
        return marked(exact.encode({ ...copy, position: { ...copy.position, prologue: draws.prologue } }));
      });
    }
    this.#isDue = false;
    this.#isSmall &&= encoded.body.length <= SMALL_CHECKPOINT_BYTES;
    waits.clear();
    if (stopped) await waits.stop();
  }
}
