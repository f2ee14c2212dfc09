// Runs a view's actions one at a time, and shows the outcome of the last one.

import { Problem } from "../calls.js";
import { html } from "../elements.js";

/** @typedef {(request: () => Promise<string>) => Promise<void>} Perform Runs a request, and shows its outcome. */

export class Notice {
  #text = "";
  #isError = false;
  #isBusy = false;

  /**
   * @param {import("./api.js").Act} act
   * @returns {Perform}
   */
  performer(act) {
    return (request) => act(() => this.#perform(request));
  }

  draw() {
    return html("p", { class: this.#isError ? "notice error" : "notice", role: "status" }, this.#text || undefined);
  }

  /** @param {() => Promise<string>} request */
  async #perform(request) {
    // A double click sends one request.
    if (this.#isBusy) return;
    [this.#isBusy, this.#text, this.#isError] = [true, "Working…", false];
    try {
      this.#text = await request();
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      const isUnknown = error.status === 0 || error.status === 504;
      this.#text = `${isUnknown ? "The outcome is unknown" : "Rejected"}: ${error.message}`;
      this.#isError = true;
    } finally {
      this.#isBusy = false;
    }
  }
}
