/** Answers the steps of a replay from the outcomes that the agent has sent ahead. The agent still checks each request. */

import type { Payload } from "../../codecs/envelope.js";
import type { ForecastFrame, StepFrame } from "../transport/frames.js";
import type { StepPlan } from "./plan.js";

export class Forecast {
  #used = 0;
  #offset = 0;

  constructor(
    private readonly frame: ForecastFrame,
    private readonly results: Buffer,
  ) {}

  /** The `result` frame for a first attempt, if its request equals the next record. After any other request, the forecast is void. */
  take(request: number, { key, signature }: StepPlan): [StepFrame, Payload] | undefined {
    const step = this.frame.steps[this.#used];
    if (step?.key !== key || step.version !== signature?.version || request !== this.frame.after + this.#used + 1) return undefined;
    if (JSON.stringify([step.arguments, step.code]) !== JSON.stringify([signature.arguments, signature.code])) return undefined;
    // A decoded array must not share its memory with other results.
    const body = Buffer.from(this.results.subarray(this.#offset, (this.#offset += step.length)));
    this.#used += 1;
    return [
      { type: "result", request, outcome: "ok", order: step.order, now: step.now },
      { contentType: step.content_type, body },
    ];
  }
}
