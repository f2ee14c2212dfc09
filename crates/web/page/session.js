// One session: its roles, what passes between them, and what can be done with it.

import { find } from "./apps/api.js";
import { fold } from "./apps/families.js";
import { appSessionUrl } from "./apps/parts.js";
import { ask, command, may } from "./calls.js";
import { chart } from "./chart.js";
import { html, sure } from "./elements.js";
import { Logs } from "./logs.js";
import { recoveries, told } from "./recoveries.js";
import { Sequence } from "./sequence.js";
import { count, lasting, phase, table } from "./words.js";

const NARROWEST = 92;
const WIDEST = 190;
const OVER = ["completed", "failed", "cancelled"];

export class Session {
  pace = 400;
  #follows = true;
  #width = 0;

  constructor(name, tell) {
    Object.assign(this, { name, tell, title: name });
    this.logs = new Logs(name);
  }

  async look() {
    if (!this.now && (await find(this.name)).app) {
      location.replace(appSessionUrl(this.name));
      return new Promise(() => {});
    }
    if (!this.sequence) {
      const sequence = new Sequence();
      (await ask("sessions", this.name, "past")).forEach((look) => sequence.take(look));
      this.sequence = sequence;
    }
    const look = await ask("sessions", this.name);
    const isOver = OVER.includes(look.phase);
    this.logs.look(isOver);
    if (this.now && look.generation !== this.now.generation) {
      // Another session has the name.
      Object.assign(this, { sequence: undefined, now: undefined, logs: new Logs(this.name) });
      return this.look();
    }
    this.sequence.take(look);
    const news = told(this.now, look);
    if (news) this.tell(news);
    Object.assign(this, { now: look, seen: new Date(), pace: isOver ? 3000 : 400 });
  }

  draw(act) {
    const { now } = this;
    return [
      html(
        "div",
        { class: "title" },
        html("h1", {}, now.session),
        phase(now.phase),
        html("p", { class: "about" }, this.#about()),
        this.#acts(act),
      ),
      now.reason && html("p", { class: "reason" }, now.reason),
      html(
        "div",
        { class: "columns" },
        this.#figure(),
        html(
          "section",
          { class: "recoveries", "aria-labelledby": "failures" },
          html("h2", { id: "failures" }, "Recoveries"),
          recoveries(now.recoveries_in_short, show),
        ),
      ),
      html("section", {}, html("h2", {}, "Roles"), this.#roles(act)),
      html("section", {}, html("h2", {}, "Worker logs"), this.logs.draw(now.roles.map(({ role }) => role), () => act(() => {}))),
    ];
  }

  /** Stays with the newest row, unless the reader has gone elsewhere. Says whether the chart has to be drawn for another width. */
  drawn() {
    const place = document.getElementById("sequence");
    const before = this.#width;
    this.#width = place.clientWidth;
    if (this.#width !== before) return true;
    place.onscroll = () => (this.#follows = place.scrollHeight - place.scrollTop - place.clientHeight < 30);
    if (this.#follows) place.scrollTop = place.scrollHeight;
    return false;
  }

  #about() {
    const { protocol, started_at_ms, ended_at_ms } = this.now;
    const lasts = lasting((ended_at_ms ?? Date.now()) - started_at_ms);
    return `${protocol.split("@")[0]}, ${ended_at_ms ? "took" : "for"} ${lasts}`;
  }

  #figure() {
    const { roles } = this.now;
    const lane = Math.min(WIDEST, Math.max(NARROWEST, Math.floor(this.#width / roles.length)));
    const drawn = document.querySelector("#sequence svg")?.dataset.state;
    return html(
      "figure",
      {},
      html(
        "div",
        { id: "sequence", class: "sequence", tabindex: 0, role: "region", "aria-label": "Messages between the roles" },
        html("div", {}, html("div", { class: "heads" }, roles.map((role) => head(role, OVER.includes(this.now.phase)))), chart(this.sequence, lane, drawn)),
      ),
      html(
        "figcaption",
        {},
        ["recovery line", "undone", "in flight", "received again"].map((text, at) => html("span", { class: `key key-${at}` }, text)),
      ),
    );
  }

  #acts(act) {
    if (!may("operate")) return undefined;
    const { session, generation, phase: now } = this.now;
    const does = (name) => () =>
      act(async () => {
        await command(["sessions", session, name], { generation });
        if (name === "delete") location.hash = "#/sessions";
      });
    const asked = (question, name, word) => async () => {
      if (await sure(question, word)) does(name)();
    };
    const button = (text, onclick, kind) => html("button", { type: "button", onclick, class: kind }, text);
    const paused = now === "paused" && [
      button("Resume", does("resume"), "strong"),
      button("Resume from the stable line", does("resume-from-stable")),
    ];
    const end = OVER.includes(now)
      ? button("Forget", asked(`Delete ${session} and all its data?`, "delete", "Forget"))
      : button("Cancel", asked(`Cancel ${session}? It cannot be resumed.`, "cancel", "Cancel session"));
    return html("div", { class: "buttons" }, paused, end);
  }

  #roles(act) {
    const { session, generation, roles, phase: now } = this.now;
    const restart = (role) => async () => {
      const question = `Restart ${role}? Roles that depend on its work since its last checkpoint roll back with it.`;
      if (await sure(question, "Restart")) {
        act(() => command(["sessions", session, "restart"], { generation, role }));
      }
    };
    const button = (role) => html("button", { type: "button", onclick: restart(role), "aria-label": `Restart ${role}` }, "Restart");
    const row = ({ role, agent, done, incarnation, now: is, waiting, last_failure, proven }) => [
      role,
      done ? `done, ${count(proven, "event")}` : is ? count(is.position, "event") : "",
      waiting || (is && !done && !OVER.includes(now) ? `may do ${is.next.join(" or ")}` : ""),
      agent,
      incarnation > 1 ? incarnation - 1 : "",
      last_failure ?? "",
      now === "running" && may("operate") && button(role),
    ];
    const folded = fold(roles.map(row), ([role]) => role, (cells) => cells.slice(1, -1));
    const rows = folded.map(({ name, items }) => (items.length > 1 ? [name, ...items[0].slice(1, -1), ""] : items[0]));
    return table(["Role", "At", "Now", "Host", "Restarts", "Last failure", ""], rows);
  }
}

function head({ role, done, now, waiting, last_failure }, isOver) {
  const state = done || isOver ? "done" : last_failure ? "bad" : now && !waiting ? "good" : "waits";
  return html(
    "div",
    { class: "head", title: waiting || undefined },
    html("b", {}, html("span", { class: `dot ${state}` }), role),
    html("small", {}, done ? "done" : now ? `at ${now.position}` : ""),
  );
}

/** Scrolls the chart to a recovery. */
function show(number) {
  const place = document.getElementById("sequence");
  const recovery = document.getElementById(`recovery-${number}`);
  if (!recovery) return;
  const band = recovery.querySelector(".band").getBoundingClientRect();
  place.scrollTop += band.top - place.getBoundingClientRect().top - place.clientHeight * 0.7;
  place.scrollIntoView({ block: "nearest" });
}
