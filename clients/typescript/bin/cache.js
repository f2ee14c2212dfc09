/** Keeps the most recently compiled SDK in the user's cache directory, so that a new project need not compile it again. */

const fs = require("node:fs");
const path = require("node:path");

/** @returns {string | undefined} */
function cacheFile() {
  const parents = [process.env["XDG_CACHE_HOME"] ?? "", path.join(process.env["HOME"] ?? "", ".cache")];
  const parent = parents.find((it) => path.isAbsolute(it));
  return parent === undefined ? undefined : path.join(parent, "rekindle", "typescript-sdk.json");
}

/**
 * Ignores a file that is damaged or belongs to another user.
 * @param {string} file
 * @param {string} key
 * @returns {Record<string, string> | undefined}
 */
function load(file, key) {
  try {
    if (fs.lstatSync(file).uid !== process.getuid?.()) return undefined;
    return JSON.parse(fs.readFileSync(file, "utf8"))[key];
  } catch {
    return undefined;
  }
}

/**
 * @param {string} file
 * @param {string} text
 */
function store(file, text) {
  const temporary = `${file}.${process.pid}`;
  try {
    fs.mkdirSync(path.dirname(file), { recursive: true, mode: 0o700 });
    fs.writeFileSync(temporary, text, { flag: "wx", mode: 0o600 });
    fs.renameSync(temporary, file);
  } catch {
    // A full or read-only cache only costs time.
    fs.unlink(temporary, () => undefined);
  }
}

/**
 * The texts of the files that `build` returns, by their names.
 * @param {string} key Identifies all inputs of `build`.
 * @param {() => Record<string, string>} build
 * @returns {Record<string, string>}
 */
function cached(key, build) {
  const file = cacheFile();
  if (file === undefined) return build();
  const found = load(file, key);
  if (found !== undefined) return found;
  const built = build();
  store(file, JSON.stringify({ [key]: built }));
  return built;
}

module.exports = { cached };
