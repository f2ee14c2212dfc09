/** Keeps the real clock functions for the SDK's own readings, because in a role the global ones give the role's time. */

export const unixMs = Date.now.bind(Date);
export const steadyMs = performance.now.bind(performance);
export const steadyNs = process.hrtime.bigint.bind(process.hrtime);

/** The function behind each replaced one. Its text identifies a step such as `ctx.step("now", Date.now)`. */
export const originals = new WeakMap<object, object>();
