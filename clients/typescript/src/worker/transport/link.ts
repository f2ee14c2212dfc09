import type { Payload } from "../../codecs/envelope.js";
import { maskSecrets } from "../../masking.js";
import { whenBlocked } from "./answer.js";
import { CLOCK_MEMO, type FromWorker, type Write } from "./frames.js";
import { Holdback } from "./holdback.js";

const LOG_CHARACTERS = 16_000;

/** The frames that one instance sends to the agent. */
export class Link {
  readonly holdback = new Holdback((header, payload) => this.send(this.id, header, payload));
  #isOpen = true;
  /** Sends the checkpoint that the role has saved last. */
  #unsentCheckpoint: (() => void) | undefined;
  readonly #warnings = new Set<string>();

  constructor(
    readonly id: bigint,
    private readonly session: string,
    private send: Write,
  ) {}

  /** Sends a frame, unless the agent has given up on the instance. */
  write(header: FromWorker, payload?: Payload): void {
    const mayOvertake = header.type === "memo" && (header.lasting === true || header.key.startsWith(CLOCK_MEMO));
    if (header.type !== "log" && header.type !== "drawn" && !mayOvertake) this.#sendCheckpoint();
    if (this.#isOpen) this.holdback.write(header, payload);
  }

  /** Sends a checkpoint once the role makes a call or blocks. */
  writeCheckpointLater(encode: () => Payload): void {
    this.#sendCheckpoint();
    this.#unsentCheckpoint = () => this.write({ type: "checkpoint" }, encode());
    whenBlocked(() => this.#sendCheckpoint());
  }

  #sendCheckpoint(): void {
    const send = this.#unsentCheckpoint;
    this.#unsentCheckpoint = undefined;
    send?.();
  }

  /** Sends a frame that the agent accepts even from an aborted instance. */
  writeAlways(header: FromWorker, payload?: Payload): void {
    this.holdback.write(header, payload);
  }

  /** Adds a line to the session's log, or to the agent's if the instance has ended. */
  log(level: string, text: string): void {
    const line = text.slice(0, LOG_CHARACTERS);
    if (!this.#isOpen) process.stderr.write(`${level}: ${this.session}: ${maskSecrets(line)}\n`);
    else this.write({ type: "log", level, text: line });
  }

  warnOnce(text: string): void {
    if (!this.#warnings.has(text)) this.log("warning", text);
    this.#warnings.add(text);
  }

  /** Drops all further frames, because the instance no longer has an agent. */
  detach(): void {
    this.send = () => undefined;
  }

  close(): void {
    this.holdback.flush();
    this.#isOpen = false;
  }
}
