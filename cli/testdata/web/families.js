// Draws a session with a family of 1,000 members, of which one has restarted, and the graph of their parallel branches.
// Evaluated in the web UI's page.
(async () => {
  const { chart } = await import(`${globalThis.location.origin}/apps/chart.js`);
  const { foldNames } = await import(`${globalThis.location.origin}/apps/families.js`);
  const { protocolGraphs } = await import(`${globalThis.location.origin}/apps/graph.js`);
  const names = ["ps", ...Array.from({ length: 1000 }, (_, at) => `trainer[${at + 1}]`)];
  const unaffected = names.filter((name) => name !== "trainer[7]");
  const session = {
    status: "running",
    started_ms: 0,
    finished_ms: null,
    questions: [],
    roles: names.map((name) => ({ name, external: false, outputs: 0 })),
    recoveries: [{ time_ms: 2, cause: "out of memory", restarted: ["trainer[7]"], unaffected }],
  };
  const entries = [
    ...names.slice(10, 60).map((role) => ({ kind: "step", role, name: "grad", outcome: "succeeded", time_ms: 1 })),
    { kind: "recovery", time_ms: 2, error: "out of memory", restarted: ["trainer[7]"] },
  ];
  const texts = (selector) => [...chart(session, entries, 900).querySelectorAll(selector)].map((it) => it.textContent);
  const edges = [{ from: 0, to: 1, text: "", parallel: ["send weights", "receive gradient"] }];
  const [graphs] = protocolGraphs([{ role: "ps", edges, places: [] }]);
  const actions = [...graphs.querySelectorAll(".edge text")].map((it) => it.textContent);
  return [texts(".head b"), texts(".step text"), texts(".recovery text"), foldNames(unaffected), actions];
})();
