/** Identifies this process by its boot id and pid, so that an agent on the same host can prove that it has died. */

import { readFileSync, readlinkSync } from "node:fs";

/** A field of `/proc/PID/stat`, counted from the one after the command. */
const START_TIME = 19;

/** The `origin` of an `attach` frame; undefined without Linux's `/proc`. */
export function origin(): Record<string, unknown> | undefined {
  try {
    const stat = readFileSync("/proc/self/stat", "utf8");
    return {
      boot: readFileSync("/proc/sys/kernel/random/boot_id", "utf8").trim(),
      namespace: readlinkSync("/proc/self/ns/pid"),
      pid: process.pid,
      started: stat.slice(stat.lastIndexOf(")") + 2).split(" ")[START_TIME],
    };
  } catch {
    return undefined;
  }
}
