// Which view is shown, and how it is kept up to date.

import { AppPage } from "./apps/app.js";
import { Overview } from "./apps/overview.js";
import { Search } from "./apps/search.js";
import { AppSession } from "./apps/session.js";
import { Start } from "./apps/start.js";
import { Problem, allow, ask, hasToken, setToken } from "./calls.js";
import { Cluster } from "./cluster.js";
import { escapeReordering, html, show } from "./elements.js";
import { count } from "./words.js";

// Looking takes at most one part in so many of the time, as long as answers come soon.
const SHARE = 5;
const LONGEST = 2000;
const CLUSTER_PACE = 5000;

const place = (id) => document.getElementById(id);

let view;
let wake = () => {};

function chosen() {
  const [path, query] = location.hash.replace(/^#\//, "").split(/\?(.*)/);
  const [kind, name] = path.split("/").map(decodeURIComponent);
  if (kind === "apps") return name ? new AppPage(name) : new Overview();
  if (["app-sessions", "sessions"].includes(kind) && name) return new AppSession(name);
  if (kind === "start") return new Start(name ?? "");
  if (kind === "cluster") return new Cluster();
  return new Search(new URLSearchParams(query));
}

/** Waits, unless somebody wants to see more at once; while nobody looks, for as long as that lasts. */
async function pause(ms) {
  await new Promise((resolve) => {
    wake = resolve;
    setTimeout(resolve, ms);
  });
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

async function keep(shown) {
  while (view === shown) {
    const begun = performance.now();
    let wait = shown.pace;
    const isBlank = () => view === shown && !shown.seen && !place("trouble").textContent;
    const slow = setTimeout(() => isBlank() && show(place("trouble"), "Waiting for the cluster's leader…"), LONGEST);
    try {
      await shown.look().finally(() => clearTimeout(slow));
      if (view !== shown) return;
      show(place("trouble"));
      draw(shown);
    } catch (problem) {
      if (!(problem instanceof Problem)) throw problem;
      if (view !== shown) return;
      if (problem.status === 401) return askForToken(problem);
      tell(problem, shown);
      wait = 1000;
    }
    await pause(Math.max(wait, Math.min(LONGEST, SHARE * (performance.now() - begun))));
  }
}

function draw(shown) {
  show(place("content"), shown.draw(act));
  if (!shown.drawn?.()) return;
  // Only now it is known how much room there is.
  show(place("content"), shown.draw(act));
  shown.drawn();
}

/** Does what a button says, and shows what became of it. */
async function act(deed) {
  try {
    await deed();
    show(place("trouble"));
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    show(place("trouble"), `The request was rejected: ${problem.message}`);
  }
  wake();
}

function tell(problem, shown) {
  const stands = shown.seen ? ` This is the state as of ${shown.seen.toLocaleTimeString()}.` : "";
  const what = problem.status === 0 ? "The server no longer responds." : `${problem.message}.`;
  show(place("trouble"), what + stands);
}

function askForToken(problem) {
  const enter = (event) => {
    event.preventDefault();
    setToken(event.target.elements.token.value.trim());
    begin();
  };
  show(place("trouble"), hasToken() ? problem.message : undefined);
  show(
    place("content"),
    html(
      "form",
      { class: "token", onsubmit: enter },
      html("h1", {}, "Sign in"),
      html("p", {}, "This cluster requires a token. ", html("code", {}, "rekindle cluster token create"), " creates one."),
      html("label", { for: "token" }, "Token"),
      html("input", { id: "token", name: "token", type: "password", autocomplete: "off", required: true }),
      html("button", { class: "strong" }, "Submit"),
    ),
  );
  place("token").focus();
}

/** The cluster in a few words, in every view. */
async function summarise() {
  for (;;) {
    try {
      const seen = await ask("cluster");
      if (allow(seen.right) && view.seen) draw(view);
      const live = seen.nodes.filter((node) => node.reachable).length;
      const nodes = live === seen.nodes.length ? count(live, "node") : `${live} of ${count(seen.nodes.length, "node")}`;
      const { can_work, problems } = seen.verdict ?? { can_work: true, problems: [] };
      const usual = seen.leader_id === null ? "no leader" : `${nodes}, node ${seen.leader_id} leads`;
      show(
        place("cluster"),
        html("span", { class: `dot ${live === seen.nodes.length && problems.length === 0 ? "good" : "bad"}` }),
        can_work ? `${usual}${problems.length > 0 ? `, ${count(problems.length, "warning")}` : ""}` : "the cluster cannot work",
      );
    } catch (problem) {
      if (!(problem instanceof Problem)) throw problem;
      show(place("cluster"));
    }
    await new Promise((resolve) => setTimeout(resolve, CLUSTER_PACE));
    while (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }
  }
}

function begin() {
  if (location.hash === "#content") return;
  if (location.hash.startsWith("#token=")) {
    setToken(location.hash.slice("#token=".length));
    history.replaceState(null, "", location.pathname);
  }
  view = chosen();
  document.title = `${escapeReordering(view.title)} – Rekindle`;
  for (const link of document.querySelectorAll("nav a")) {
    const current = location.hash.startsWith(link.getAttribute("href"));
    if (current) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  show(place("content"));
  keep(view);
}

addEventListener("hashchange", begin);
begin();
summarise();
