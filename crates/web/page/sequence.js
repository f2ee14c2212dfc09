// What happened in a session, in rows: messages between roles, and the recoveries among them.
//
// A look at the session tells the newest events of each role. Looks overlap, miss events, and see one role a little later than
// another; but what was sent before one look is known with the next. Still
// * the events of a role stand one below the other;
// * a message is received in the row in which it was sent, if nobody had to wait, or below;
// * what is placed stays where it is. What a recovery undoes stays there too, and is marked.

// Events of a role that wait for a message to be received. One more, and its way goes down.
const PATIENCE = 12;
// Rows that are kept: the newest ones, and those around the newest recoveries.
const KEPT = 400;
const AROUND = 60;
const RECOVERIES = 8;

class Lane {
  constructor(name, at) {
    Object.assign(this, { name, at });
    // How many events are known, placed or not.
    this.known = 0;
    // The last row that is taken.
    this.row = -1;
    this.waiting = [];
    // Places of events that stand, oldest first.
    this.placed = [];
    // The last look that missed events.
    this.missed = 0;
  }
}

export class Sequence {
  lanes = new Map();
  messages = [];
  gaps = [];
  recoveries = [];
  // Messages that were sent and not received, by channel and number.
  #sent = new Map();
  // By row, from which lane to which it is taken.
  #taken = new Map();
  #seen = new Set();
  #look = 0;
  // Looks since the session ended.
  #endings = 0;
  #isOver = false;

  /** Takes in a look at the session. */
  take(look) {
    look.roles.forEach(({ role }, at) => this.lanes.has(role) || this.lanes.set(role, new Lane(role, at)));
    // What is new happened after what was known.
    this.floor = this.bottom();
    this.#look += 1;
    this.#endings += look.ended_at_ms === null ? 0 : 1;
    // Hosts need a moment before they tell what their roles did last, and do not remember it for ever.
    this.#isOver = this.#endings > 1 || (this.#endings > 0 && look.roles.every(({ now }) => now));
    const decided = look.recoveries_in_short.filter((it) => it.decided_ms !== null && !this.#seen.has(it.number));
    if (decided.length > 0) this.#recover(decided, look);
    for (const drawn of this.recoveries) {
      drawn.recovery = look.recoveries_in_short.find(({ number }) => number === drawn.recovery.number) ?? drawn.recovery;
    }
    look.roles.forEach((role) => this.#read(role, Infinity));
    this.#settle();
    this.#arrive();
    this.#forget();
    const waiting = [...this.lanes.values()].map((lane) => lane.waiting.length);
    const resumed = this.recoveries.map(({ recovery }) => recovery.resumed_ms);
    // Another one, another picture.
    this.state = [this.bottom(), this.messages.length, this.gaps.length, waiting, resumed].join();
  }

  /** The last row that is taken. */
  bottom() {
    return Math.max(-1, ...[...this.lanes.values()].map((lane) => lane.row));
  }

  /** Messages that are on their way, or of which the other side is not known yet; the first few of each role. */
  underWay() {
    let row = this.bottom();
    return [...this.lanes.values()].flatMap((lane) => {
      const sent = lane.waiting.filter((event) => event.sent).slice(0, 3);
      return sent.map(({ peer, label }) => ({ from: lane.at, to: this.lanes.get(peer).at, label, row: ++row }));
    });
  }

  /** Notes the events of a role up to a position. */
  #read({ role, events = [], now, done, proven }, upTo) {
    const lane = this.lanes.get(role);
    const miss = (position) => {
      if (position <= lane.known) return;
      lane.waiting.push({ gap: position - lane.known });
      lane.known = position;
      lane.missed = this.#look;
    };
    for (const event of events) {
      if (event.position <= lane.known || event.position > upTo) continue;
      miss(event.position - 1);
      lane.known = event.position;
      lane.waiting.push({ ...event, role, look: this.#look });
    }
    const reached = now?.position ?? (done && this.#isOver ? proven : 0);
    miss(Math.min(reached, upTo));
  }

  /** Places what can be placed. */
  #settle(all = this.#isOver) {
    const lanes = [...this.lanes.values()];
    for (;;) {
      while (lanes.filter((lane) => lane.waiting.length > 0 && this.#place(lane)).length > 0);
      // Two messages may cross. Or one is not taken for long, which keeps others waiting, and those again others.
      const isLong = all || lanes.some(({ waiting }) => waiting.length > PATIENCE);
      const old = lanes.filter(({ waiting }) => waiting[0] && (all || waiting[0].look < this.#look));
      const sends = old.filter(({ waiting }) => waiting[0].sent && (isLong || this.#other(waiting[0])));
      const [first] = isLong ? [...sends, ...old] : sends;
      if (!first) return;
      this.#alone(first);
    }
  }

  /** Places the next event of a role, if it is known with whom it belongs. */
  #place(lane) {
    const [event] = lane.waiting;
    if (event.gap) {
      this.#miss(lane, event.gap, false);
      lane.waiting.shift();
      return true;
    }
    const peer = this.lanes.get(event.peer);
    const other = this.#other(event);
    if (!event.sent || !other || other !== peer.waiting[0]) {
      const isKnown = !event.sent && this.#sent.has(channel(event.peer, lane.name, event.message));
      if (!isKnown && (other || !this.#isLost(event, peer))) return false;
      this.#alone(lane);
      return true;
    }
    const row = this.#free(Math.max(lane.row, peer.row), lane.at, peer.at);
    const message = { from: lane.at, to: peer.at, label: event.label, number: event.message, row, end: row };
    this.messages.push({ ...message, sentAt: event.position, receivedAt: other.position });
    this.#next(lane, row);
    this.#next(peer, row);
    return true;
  }

  /** The event that belongs to one, if it waits too. */
  #other({ role, peer, sent, message }) {
    return this.lanes.get(peer).waiting.find((other) => other.sent === !sent && other.peer === role && other.message === message);
  }

  /** Whether nobody will see the event that belongs to one. */
  #isLost(event, peer) {
    return this.#isOver || (event.sent ? peer.missed >= event.look : event.look < this.#look);
  }

  /** Places the next event of a role without the one that belongs to it. */
  #alone(lane) {
    const [event] = lane.waiting;
    if (event.gap) return void this.#place(lane);
    const peer = this.lanes.get(event.peer);
    const { label, message: number, position } = event;
    if (event.sent) {
      const row = this.#free(lane.row, lane.at, peer.at);
      const end = this.#isLost(event, peer) ? row : undefined;
      const message = { from: lane.at, to: peer.at, label, number, row, end, sentAt: position };
      this.messages.push(message);
      if (end === undefined) this.#sent.set(channel(lane.name, peer.name, number), message);
      return void this.#next(lane, row);
    }
    const name = channel(peer.name, lane.name, number);
    const sent = this.#sent.get(name);
    const row = this.#free(Math.max(lane.row, (sent?.row ?? 0) - 1), lane.at, peer.at);
    if (sent && !sent.kept) {
      Object.assign(sent, { end: row, receivedAt: position });
    } else {
      // Its sender does not send it again, or did so before anybody looked.
      this.messages.push({ from: peer.at, to: lane.at, label, number, row, end: row, receivedAt: position, again: true });
    }
    this.#sent.delete(name);
    this.#next(lane, row);
  }

  /** Events that nobody saw. */
  #miss(lane, count, undone) {
    lane.row = this.#free(lane.row, lane.at, lane.at);
    this.gaps.push({ lane: lane.at, count, row: lane.row, undone });
  }

  #next(lane, row) {
    const { position } = lane.waiting.shift();
    lane.placed.push({ position, row });
    lane.row = row;
  }

  /** The next row below that has room between two lanes. */
  #free(above, one, other) {
    const [first, last] = [Math.min(one, other), Math.max(one, other)];
    let row = Math.max(above, this.floor) + 1;
    const meets = (taken) => taken.first <= last && first <= taken.last;
    while (this.#taken.get(row)?.some(meets)) row += 1;
    this.#taken.set(row, [...(this.#taken.get(row) ?? []), { first, last }]);
    return row;
  }

  /** Draws the line of recoveries that were decided since the last look. */
  #recover(decided, look) {
    const isOver = this.#isOver;
    for (const [at, recovery] of decided.entries()) {
      // A page that is opened later sees many events that came after the recovery.
      const isPast = this.#look === 1 || at < decided.length - 1;
      const cut = this.#cut(decided.slice(at), look, isPast);
      // Whatever stands was there before.
      look.roles.forEach((role) => this.#read(role, cut.get(role.role)));
      // Messages that cross the cut are received later.
      this.#isOver = false;
      this.#settle(isPast || isOver);
      this.#isOver = isOver;
      this.#seen.add(recovery.number);
      const line = [...this.lanes.values()].map((lane) => this.#goBack(lane, recovery));
      const row = Math.max(this.bottom(), this.floor) + 1;
      this.recoveries.push({ recovery, line, row });
      this.lanes.forEach((lane) => (lane.row = row));
      this.floor = row;
    }
  }

  /** For each role, the position up to which its events came before the first of these recoveries. */
  #cut(recoveries, look, isPast) {
    const [{ line }] = recoveries;
    const limit = (role) => {
      const restarted = recoveries.filter((recovery) => recovery.restarted.includes(role));
      return Math.min(Infinity, ...restarted.map((recovery) => recovery.line[role] ?? this.lanes.get(role).known));
    };
    if (!isPast) return new Map(look.roles.map(({ role }) => [role, limit(role)]));
    const cut = new Map(look.roles.map(({ role }) => [role, Math.min(limit(role), line[role] ?? this.lanes.get(role).known)]));
    // The position of a role that was not asked is not recorded. It had sent what the others had received.
    const before = new Set();
    const key = (role, { sent, peer, message }) => (sent ? channel(role, peer, message) : channel(peer, role, message));
    for (let size = -1; size < before.size; ) {
      size = before.size;
      for (const { role, events = [] } of look.roles) {
        for (const event of events) {
          const follows = event.sent || event.position === cut.get(role) + 1;
          const belongs = line[role] === undefined && follows && event.position <= limit(role) && before.has(key(role, event));
          if (belongs) cut.set(role, Math.max(cut.get(role), event.position));
        }
        events.filter(({ position }) => position <= cut.get(role)).forEach((event) => before.add(key(role, event)));
      }
    }
    return cut;
  }

  /** Where the line crosses a lane: below `row`, or where the recovery is if the role goes on (`spared`). */
  #goBack(lane, recovery) {
    if (!recovery.restarted.includes(lane.name)) return { spared: true };
    const position = recovery.line[lane.name] ?? lane.known;
    for (const message of this.messages) {
      const unsent = message.from === lane.at && message.sentAt > position;
      const unheard = message.to === lane.at && message.receivedAt > position;
      if (message.undone || !(unsent || unheard)) continue;
      message.undone = true;
      const name = channel(this.#name(message.from), this.#name(message.to), message.number);
      if (unsent) this.#sent.delete(name);
      // Its sender's supervisor has it still.
      else this.#sent.set(name, { kept: true });
    }
    const stands = (event) => event.position <= position;
    const undone = recovery.undone[lane.name]?.events ?? 0;
    const missed = undone - lane.placed.filter((event) => !stands(event)).length;
    lane.waiting = lane.waiting.filter((event) => !event.gap && stands(event));
    lane.placed = lane.placed.filter(stands);
    lane.known = Math.min(lane.known, position);
    if (missed > 0) this.#miss(lane, missed, true);
    return { row: lane.placed.at(-1)?.row, position, undone };
  }

  #name(at) {
    return [...this.lanes.keys()][at];
  }

  /** Whoever received a later message of a channel has received those before it, whether anybody saw that or not. */
  #arrive() {
    const heard = new Map();
    const way = ({ from, to }) => `${from} ${to}`;
    for (const message of this.messages) {
      if (message.receivedAt !== undefined && !message.undone) heard.set(way(message), message.number);
    }
    for (const message of this.messages) {
      if (message.end !== undefined || message.undone) continue;
      if (this.#isOver || message.number < heard.get(way(message))) message.end = message.row;
    }
  }

  #forget() {
    const bottom = this.bottom();
    this.recoveries = this.recoveries.slice(-RECOVERIES);
    const near = ({ row, line }) => [Math.min(row, ...line.map((place) => place.row ?? row)) - 3, row + AROUND / 4];
    const spans = this.recoveries.map(near).map(([first, last]) => [Math.max(first, last - AROUND), last]);
    const kept = ({ row }) => row > bottom - KEPT || spans.some(([first, last]) => first <= row && row <= last);
    this.messages = this.messages.filter(kept);
    this.gaps = this.gaps.filter(kept);
    this.lanes.forEach((lane) => (lane.placed = lane.placed.slice(-KEPT)));
    this.#taken.forEach((_, row) => row <= bottom - KEPT && this.#taken.delete(row));
  }
}

const channel = (from, to, number) => `${from} ${to} ${number}`;
