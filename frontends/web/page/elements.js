// Elements of the page. What others wrote is only ever the text of a text node or the value of an attribute.

const SVG = "http://www.w3.org/2000/svg";
const HANDLERS = ["onclick", "onchange", "oninput", "onsubmit"];
// They are the reader's.
const LEFT_ALONE = ["open"];

function build(node, properties, children) {
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (HANDLERS.includes(name)) {
      node[name] = value;
    } else if (value !== undefined && value !== null && value !== false) {
      node.setAttribute(name, value === true ? "" : value);
    }
  }
  node.append(...nodes(children));
  return node;
}

/** Lists become their elements, texts become text nodes, and what is not there is left out. */
function nodes(children) {
  const there = children.flat(Infinity).filter((child) => child !== undefined && child !== null && child !== false);
  return there.map((child) => (child instanceof Node ? child : document.createTextNode(escapeReordering(String(child)))));
}

/** Shows the controls of bidirectional text as escapes, as the CLI does. They would also reorder the page's own words. */
export const escapeReordering = (text) => text.replace(/[\u202a-\u202e\u2066-\u2069]/g, (it) => `\\u{${it.codePointAt(0).toString(16)}}`);

export const html = (name, properties, ...children) => build(document.createElement(name), properties, children);

export const svg = (name, properties, ...children) => build(document.createElementNS(SVG, name), properties, children);

/**
 * Makes these the children of a place, and changes no more than differs: focus, selection and scroll stay. What has the same
 * `data-state` as before is as it was.
 */
export function show(place, ...children) {
  const next = nodes(children);
  const old = [...place.childNodes];
  next.forEach((node, at) => (at < old.length ? become(old[at], node) : place.append(node)));
  old.slice(next.length).forEach((node) => node.remove());
}

function become(old, next) {
  if (next.dataset?.state !== undefined && next.dataset.state === old.dataset?.state) return;
  if (old.nodeName !== next.nodeName || old.id !== next.id) {
    old.replaceWith(next);
  } else if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
  } else {
    for (const { name } of [...old.attributes]) {
      if (!next.hasAttribute(name) && !LEFT_ALONE.includes(name)) old.removeAttribute(name);
    }
    for (const { name, value } of next.attributes) {
      if (old.getAttribute(name) !== value && !LEFT_ALONE.includes(name)) old.setAttribute(name, value);
    }
    HANDLERS.forEach((name) => (old[name] = next[name]));
    show(old, ...next.childNodes);
  }
}

/** Asks before something is done that cannot be taken back. */
export function sure(question, act) {
  const dialog = document.getElementById("question");
  // A plan can arrive while another question is open, and one answer must not confirm both.
  if (dialog.open) return Promise.resolve(false);
  const end = (answer) => () => dialog.close(answer);
  show(
    dialog,
    html("p", { id: "asked" }, question),
    html(
      "p",
      { class: "buttons" },
      html("button", { type: "button", onclick: end("") }, "No"),
      html("button", { type: "button", class: "strong", onclick: end("yes") }, act),
    ),
  );
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true });
  });
}
