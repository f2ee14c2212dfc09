// One app session: its recovery chart, values, timeline, outputs and log, and the actions on it.

import { call, may } from "../calls.js";
import { html, sure } from "../elements.js";
import { lasting } from "../words.js";
import { get, readSchemas } from "./api.js";
import { chart } from "./chart.js";
import { Log, Outputs } from "./feeds.js";
import { protocolGraphs } from "./graph.js";
import { modelCalls } from "./models.js";
import { Notice } from "./notice.js";
import { orphans } from "./orphans.js";
import { DAY_MS, age, appSessionUrl, button, clock, date, labelLinks, note, payload, searchUrl, versionName, workflowName } from "./parts.js";
import { fates, resume } from "./rollbacks.js";
import { signals } from "./signal.js";
import { diagnosis, explanation, retryDiagnosis, statusBadge } from "./status.js";
import { TimelineTable } from "./timeline.js";
import { readTree, treeTable } from "./tree.js";

/**
 * @typedef {import("./api.js").Session} Session
 * @typedef {import("./api.js").Act} Act
 * @typedef {import("./notice.js").Perform} Perform
 */

/** The recoveries that the cluster keeps of a session. */
const KEPT = 64;

export class AppSession {
  pace = 700;
  /** @type {Date | undefined} */
  seen;
  /** @type {Session | undefined} */
  #session;
  /**
   * The session as it was when its input and result were read.
   * @type {Session | undefined}
   */
  #values;
  /** @type {import("./api.js").Timeline} */
  #timeline = { entries: [], omitted: 0, graphs: [] };
  /** @type {import("./tree.js").Tree | undefined} */
  #tree;
  #table = new TimelineTable();
  #outputs = new Outputs();
  #log = new Log();
  #notice = new Notice();
  /** @type {import("./api.js").Schemas | undefined} */
  #schemas;
  #width = 0;
  #followsEnd = true;

  /** @param {string} id */
  constructor(id) {
    this.title = id;
  }

  async look() {
    /** @type {Session} */
    const session = await get(["app-session"], { id: this.title });
    if (session.started_ms !== this.#session?.started_ms) {
      // An id can be deleted and used again.
      [this.#outputs, this.#log] = [new Outputs(), new Log()];
    }
    if (session.started_ms !== this.#values?.started_ms || session.finished_ms !== this.#values.finished_ms) {
      this.#values = await get(["app-session"], { id: this.title, values: "true" });
    }
    if (session.roles.some(({ external }) => external)) this.#schemas ??= await readSchemas(session.app);
    /** @type {Promise<import("./api.js").Timeline>} */
    const loading = get(["v1", "sessions", this.title, "timeline"]);
    const descendants = session.has_children ? readTree(this.title) : undefined;
    const [timeline, tree] = await Promise.all([loading, descendants, this.#outputs.load(session), this.#log.load(session)]);
    this.#tree = tree;
    [this.#session, this.#timeline] = [session, timeline];
    this.seen = new Date();
    this.pace = session.finished_ms === null ? 700 : 10_000;
  }

  /** @param {Act} act */
  draw(act) {
    const [session, values] = [this.#session, this.#values];
    if (!session || !values) return [];
    const perform = this.#notice.performer(act);
    // A section without content is left out.
    const section = (/** @type {string} */ heading, /** @type {import("../elements.js").Child} */ content) =>
      content && html("section", { id: heading.toLowerCase() }, html("h2", {}, heading), content);
    const input = (values.input !== null || values.omitted_input_bytes !== null) && payload(values.input, values.input_content_type, values.omitted_input_bytes);
    const result = values.status === "completed" && payload(values.result, values.result_content_type, values.omitted_result_bytes);
    const isWorkflow = session.roles.length === 1;
    const published = session.published.map((it) => [!isWorkflow && note(it.role), payload(it.payload, it.payload_content_type)]);
    const why = ["paused", "failed"].includes(session.status)
      ? diagnosis(session, this.#log.last("error"))
      : (retryDiagnosis(session) ?? html("p", { class: "reason" }, explanation(session)));
    const restarts = session.recoveries.length > 0 && html("section", { class: "recoveries" }, html("h2", {}, "Recoveries"), recoveries(session));
    // The chart of a single role would repeat the timeline.
    const history = !isWorkflow && html(
      "div",
      { class: restarts && "columns" },
      html(
        "figure",
        {},
        html("div", { id: "sequence", class: "sequence", tabindex: 0, role: "region", "aria-label": "Recovery chart" }, chart(session, this.#timeline.entries, this.#width)),
        html("figcaption", {}, "Time runs downwards. A restarted role replays its journal, so recorded steps do not run again. A rollback undoes what is below its line."),
      ),
      restarts,
    );
    // Every child keeps its position, so that a refresh leaves forms and scroll positions alone.
    return [
      html("div", { class: "title" }, html("h1", {}, session.id), statusBadge(session), about(session), actions(session, perform)),
      this.#notice.draw(),
      html("div", {}, why, labelLinks(session.labels)),
      html("div", {}, orphans(session, perform)),
      html("div", {}, signals(session, perform, this.#schemas?.types ?? {})),
      html("div", {}, section("Children", this.#tree && treeTable(this.#tree))),
      html("div", {}, history),
      html("div", { class: "halves" }, section("Input", input), section("Published", published.length > 0 && published), section("Result", result)),
      html("div", {}, modelCalls(this.#timeline)),
      html("div", { class: isWorkflow && "one-role" }, section("Timeline", this.#table.draw(this.#timeline, session, act, perform))),
      html("div", {}, isWorkflow && restarts),
      html("div", {}, !isWorkflow && this.#timeline.graphs.length > 0 && section("Protocol", protocolGraphs(this.#timeline.graphs))),
      html("div", {}, section("Outputs", this.#outputs.draw(session, act))),
      html("div", { class: isWorkflow && "one-role" }, section("Log", this.#log.draw(act))),
    ];
  }

  /** Keeps the end of the chart in view unless the user has scrolled away. Returns whether its width has changed. */
  drawn() {
    const frame = document.getElementById("sequence");
    if (!frame) return false;
    const hasChanged = this.#width !== frame.clientWidth;
    this.#width = frame.clientWidth;
    frame.onscroll = () => (this.#followsEnd = frame.scrollHeight - frame.scrollTop - frame.clientHeight < 30);
    if (this.#followsEnd) frame.scrollTop = frame.scrollHeight;
    return hasChanged;
  }
}

/** @param {Session} session */
function about(session) {
  const { started_ms, finished_ms, agent, parent, key, priority, patches_off } = session;
  return html(
    "p",
    { class: "about" },
    html("a", { href: searchUrl({ app: workflowName(session) }) }, workflowName(session)),
    `, ${versionName(session, "revision")}, started `,
    age(started_ms),
    Date.now() - started_ms >= DAY_MS && ` (${date(started_ms)} UTC)`,
    finished_ms !== null && `, took ${lasting(finished_ms - started_ms)}`,
    agent !== null && `, on ${agent}`,
    parent !== null && [", child of ", html("a", { href: appSessionUrl(parent) }, parent)],
    key !== null && `, key ${key}`,
    priority !== 0 && `, priority ${priority}`,
    patches_off.map((name) => `, patch ${name} off`).join(""),
  );
}

/**
 * @param {Session} session
 * @param {Perform} perform
 */
function actions({ id, status, reason, finished_ms, outdated, orphaned_step_count }, perform) {
  if (!may("operate")) return undefined;
  const action = (/** @type {string} */ name, /** @type {string} */ question = "") =>
    button(name, async () => {
      if (question && !(await sure(question, `${name} the session`))) return;
      await perform(async () => {
        if (name === "Resume") return resume(id);
        if (name === "Delete") {
          await call(["v1", "sessions", id], { method: "DELETE" });
          location.hash = "#/sessions";
        } else {
          await call(["v1", "sessions", id, name.toLowerCase()], { method: "POST" });
        }
        return `${name} requested.`;
      });
    });
  const discard = button("Discard signal", async () => {
    if (!(await sure(`Discard the signal of the wrong type, and resume ${id}?`, "Discard the signal"))) return;
    await perform(async () => {
      await call(["v1", "sessions", id, "resume"], { method: "POST", body: JSON.stringify({ accept_changes: true }) });
      return "Resume requested.";
    });
  });
  const warning = orphaned_step_count > 0 ? " Its orphaned steps are not resolved, and their record is deleted too." : "";
  const buttons = finished_ms !== null
    ? [action("Delete", `Delete ${id} with its result and outputs? Its id can then run again. Its child sessions and forks are not deleted.${warning}`)]
    : [
        status === "paused" ? [action("Resume"), reason.startsWith("[WRONG_TYPE]") && discard, outdated && action("Upgrade", `Move ${id} to the current version of its app?`)] : action("Pause"),
        action("Cancel", `Cancel ${id}? Its roles clean up, and compensations run.`),
        action("Terminate", `Stop ${id} at once, without cleanup or compensations?`),
      ];
  return html("div", { class: "buttons" }, buttons);
}

/** @param {Session} session */
function recoveries({ recoveries, rollbacks, started_ms, roles }) {
  const isPlain = (/** @type {number} */ at) => rollbacks.every((rollback) => rollback.time_ms !== recoveries[at].time_ms);
  let first = 0;
  const cards = recoveries.map((recovery, at) => {
    const { time_ms, cause } = recovery;
    // Equal recoveries in a row share the card of the last one.
    if (recoveries[at + 1]?.cause === cause && isPlain(at) && isPlain(at + 1)) return undefined;
    const name = first < at ? `Recoveries ${first + 1} to ${at + 1}` : `Recovery ${at + 1}`;
    first = at + 1;
    const reveal = () => document.getElementById(`recovery-${at + 1}`)?.scrollIntoView({ block: "center" });
    return html(
      "article",
      {},
      html(
        "h3",
        {},
        roles.length === 1 ? name : html("button", { type: "button", class: "plain", onclick: reveal, title: "Show it in the chart" }, name),
        html("small", {}, " at ", clock(time_ms), `, after ${lasting(Math.max(0, time_ms - started_ms))}`),
      ),
      html("pre", {}, cause),
      fates(recovery, rollbacks.find((rollback) => rollback.time_ms === time_ms)),
    );
  });
  return [cards.reverse(), recoveries.length >= KEPT && note(`Only the last ${KEPT} recoveries are kept.`)];
}
