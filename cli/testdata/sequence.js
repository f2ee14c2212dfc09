// Draws sessions at random, looks at them now and then as the page does, and says what is wrong with the rows that come out.
(async () => {
  const { Sequence } = await import("/sequence.js");
  const ROLES = ["A", "B", "C", "D"];
  const problems = [];

  for (let seed = 1; seed <= SEEDS && problems.length === 0; seed += 1) {
    let state = seed;
    const below = (most) => {
      state = (state * 48271) % 2147483647;
      return state % most;
    };
    const told = 1 + below(40);
    let roles = ROLES.map((role) => ({ role, events: [], way: {} }));
    const recoveries = [];
    let saved = structuredClone(roles);

    // A role receives the next message that waits for it, or sends one.
    const step = () => {
      const role = roles[below(ROLES.length)];
      const peer = roles.filter((other) => other !== role)[below(ROLES.length - 1)];
      const note = (one, other, sent, message) =>
        one.events.push({ position: one.events.length + 1, sent, peer: other.role, label: "m", message });
      const waits = (peer.way[role.role] ??= { sent: 0, received: 0 });
      if (waits.received < waits.sent) {
        waits.received += 1;
        note(role, peer, false, waits.received);
      } else {
        const way = (role.way[peer.role] ??= { sent: 0, received: 0 });
        way.sent += 1;
        note(role, peer, true, way.sent);
      }
      const isCalm = roles.every(({ way }) => Object.values(way).every(({ sent, received }) => sent === received));
      if (isCalm) saved = structuredClone(roles);
    };
    // Everybody who did something since goes back to where all messages had arrived.
    const fail = () => {
      const undone = roles.map(({ role, events }, at) => [role, { events: events.length - saved[at].events.length }]);
      const back = undone.filter(([, { events }]) => events > 0).map(([role]) => role);
      if (back.length === 0) return;
      const line = Object.fromEntries(saved.map(({ role, events }) => [role, events.length]));
      const number = recoveries.length + 1;
      const failed = [{ role: back[0] }];
      recoveries.push({ number, decided_ms: 1, resumed_ms: 2, failed, restarted: back, line, undone: Object.fromEntries(undone) });
      roles = structuredClone(saved);
    };
    // Roles are asked one after the other, and go on meanwhile.
    const look = (ended) => {
      const seen = ROLES.map((_, at) => {
        if (!ended && below(2) === 0) step();
        const { role, events } = roles[at];
        return { role, events: structuredClone(events.slice(-told)), now: { position: events.length }, done: false, proven: 0 };
      });
      return { roles: seen, recoveries_in_short: structuredClone(recoveries), ended_at_ms: ended ? 1 : null };
    };

    const sequence = new Sequence();
    const check = (isTrue, what) => isTrue || problems.push(`seed ${seed}: ${what}`);
    for (let round = 0; round < 30; round += 1) {
      for (let steps = below(30); steps > 0; steps -= 1) step();
      if (below(6) === 0) fail();
      sequence.take(look(false));
    }
    sequence.take(look(true));

    for (const lane of sequence.lanes.values()) {
      const { length } = roles[lane.at].events;
      check(lane.waiting.length === 0 && lane.known === length, `${lane.name}: ${lane.known} of ${length} events are known`);
      check(lane.placed.every(({ row }, at) => at === 0 || row > lane.placed[at - 1].row), `${lane.name}: events are not in order`);
    }
    check(sequence.messages.every(({ row, end, undone }) => undone || end >= row), "a message is received before it is sent");
    const rows = Map.groupBy(sequence.messages, ({ row }) => row);
    for (const [row, messages] of rows) {
      const spans = messages.map(({ from, to }) => [Math.min(from, to), Math.max(from, to)]).sort(([one], [other]) => one - other);
      check(spans.every(([first], at) => at === 0 || first > spans[at - 1][1]), `two messages meet in row ${row}`);
    }
    const drawn = sequence.recoveries.map(({ recovery }) => recovery.number);
    check(drawn.join() === recoveries.map(({ number }) => number).slice(-8).join(), `recoveries ${drawn} are drawn`);
  }

  // A page is opened after the end. A and B exchanged 20 messages; B crashed after the 6th and the 14th, and A was never asked.
  for (const told of [20, 4]) {
    const role = (name, peer, first) => {
      const event = (_, at) => ({ position: at + 1, sent: at % 2 === first, peer, label: "m", message: (at >> 1) + 1 });
      return { role: name, events: Array.from({ length: 20 }, event).slice(-told), now: { position: 20 }, done: true, proven: 20 };
    };
    const crash = (B, at) => ({ number: at + 1, decided_ms: 1, resumed_ms: 2, restarted: ["B"], line: { B }, undone: {} });
    const sequence = new Sequence();
    sequence.take({ roles: [role("A", "B", 0), role("B", "A", 1)], recoveries_in_short: [6, 14].map(crash), ended_at_ms: 1 });
    const above = ({ row }) => {
      const gaps = sequence.gaps.filter((gap) => gap.lane === 1 && gap.row < row).map(({ count }) => count);
      return gaps.reduce((sum, count) => sum + count, sequence.messages.filter((message) => message.row < row).length);
    };
    const places = sequence.recoveries.map(above).join();
    if (places !== "6,14" || sequence.messages.length !== told) problems.push(`${told} events: crashes are drawn after ${places}`);
  }
  return problems;
})()
