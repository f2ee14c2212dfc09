// The nodes and local supervisors of a cluster.

import { withCode } from "./apps/parts.js";
import { ask, command, may } from "./calls.js";
import { html, sure } from "./elements.js";
import { count, lasting, table } from "./words.js";

export class Cluster {
  title = "Cluster";
  pace = 2000;

  async look() {
    this.cluster = await ask("cluster");
    this.seen = new Date();
  }

  draw(act) {
    const { cluster } = this;
    const leader = cluster.leader_id === null ? "no leader is known" : `node ${cluster.leader_id} leads`;
    return [
      html("h1", {}, cluster.cluster),
      html("p", { class: "about" }, `${leader}, in term ${cluster.term}; version ${cluster.version}`),
      html("div", {}, cluster.verdict && verdict(cluster.verdict)),
      html("h2", {}, "Nodes"),
      table(["Node", "State", "Address", "Last log index", "Last applied", "Up for"], cluster.nodes.map(node)),
      html("h2", {}, "Agents"),
      table(
        ["Name", "State", "Address", "Roles", "Labels", ""],
        cluster.agents.map((agent) => supervisor(agent, act)),
        "None yet. “rekindle agent start” starts one.",
      ),
    ];
  }
}

const dotted = (isGood, text) => html("span", { class: "whole" }, html("span", { class: `dot ${isGood ? "good" : "bad"}` }), text);

function verdict({ can_work, problems }) {
  if (problems.length === 0) return html("p", { id: "verdict" }, dotted(true, "The cluster can work."));
  return html(
    "article",
    { id: "verdict", class: !can_work && "outage" },
    html("h2", {}, can_work ? "The cluster can work, but needs attention" : "The cluster cannot work"),
    problems.map(({ outage, text, hint }) => html("p", {}, html("b", {}, outage ? "Outage: " : "Warning: "), withCode(`${text}. Next: ${hint}.`))),
  );
}

function node({ id, role, endpoint, itself, error }) {
  const state = dotted(itself, role);
  const numbers = itself ? [itself.last_log_index, itself.applied_index, lasting(itself.up_ms)] : [error ?? "", "", ""];
  return [id, state, endpoint, ...numbers];
}

function supervisor({ agent, live, duty, address, roles, labels }, act) {
  const state = dotted(live, live ? duty : "silent");
  const assign = (assignment) => () => act(() => command(["agents", agent, assignment]));
  const drain = async () => {
    if (await sure(`All roles move from ${agent} to other hosts.`, "Drain")) assign("drain")();
  };
  const button = (text, onclick) => html("button", { type: "button", onclick, "aria-label": `${text} ${agent}` }, text);
  const open = duty === "open" ? [button("Cordon", assign("cordon")), button("Drain", drain)] : button("Uncordon", assign("uncordon"));
  const load = count(roles, "role");
  return [agent, state, address, load, labels.join(" "), may("admin") && html("span", { class: "whole" }, open)];
}
