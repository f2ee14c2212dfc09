// What is asked of the cluster. A token goes into a header, never into an address, and is forgotten with the tab.

const TOKEN = "rekindle-token";
const RIGHTS = ["read", "operate", "admin"];

/** Why there is no answer: `status` is 0 if nobody answers. */
export class Problem extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

let right = "read";

/** Notes what the cluster says that who asks may do; says whether that is news. A node of an earlier release does not say. */
export function allow(said) {
  const before = right;
  right = said ?? "admin";
  return right !== before;
}

/** Whether it is worth offering something; the cluster decides again when it is done. */
export const may = (wanted) => RIGHTS.indexOf(right) >= RIGHTS.indexOf(wanted);

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

export function setToken(token) {
  if (token) {
    sessionStorage.setItem(TOKEN, token);
  } else {
    sessionStorage.removeItem(TOKEN);
  }
}

export async function call(path, options, query) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = token === null ? {} : { authorization: `Bearer ${token}` };
  const search = query?.size > 0 ? `?${query}` : "";
  let answer;
  try {
    answer = await fetch(`/api/${path.map(encodeURIComponent).join("/")}${search}`, { ...options, headers });
  } catch {
    throw new Problem(0, "the server does not respond");
  }
  if (answer.ok) return answer;
  const said = await answer.json().catch(() => ({}));
  throw new Problem(answer.status, said.error ?? `HTTP status ${answer.status}`);
}

export const ask = async (...path) => (await call(path, {})).json();

export const command = (path, object = {}) => call(path, { method: "POST", body: JSON.stringify(object) });
