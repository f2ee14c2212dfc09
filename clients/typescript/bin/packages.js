/** Finds the installed packages that an app's workers need, so that a deployment can carry them. */

const fs = require("node:fs");
const path = require("node:path");

const NOT_RUN = /\.(d\.[cm]?ts|map|md)$/;
const CODE = /\.[cm]?js$/;
/** The hidden entries of an installed package that hold credentials or history. */
const PRIVATE = /^\.(env(\..*)?|npmrc|git)$/;
/** The hidden directories of `node_modules` that belong to package managers and build tools. */
const TOOLS = [".bin", ".cache", ".pnpm", ".store"];
/** Captures the package in `require("name/file")`, `import("name")`, `import "name"` and `from "name"`. */
const IMPORT = /\b(?:require\s*\(|import\s*\(?|from)\s*["']((?:@[\w.-]+\/)?\.?\w[\w.-]*)["'/]/g;

/**
 * A directory and all above it, nearest first.
 * @param {string} directory
 * @returns {string[]}
 */
function ancestors(directory) {
  const parent = path.dirname(directory);
  return parent === directory ? [directory] : [directory, ...ancestors(parent)];
}

/**
 * @param {string} directory
 * @param {string} name
 * @returns {string | undefined}
 */
function findUpwards(directory, name) {
  return ancestors(directory)
    .map((above) => path.join(above, name))
    .find(fs.existsSync);
}

/**
 * Leaves out nested packages.
 * @param {string} directory
 * @param {RegExp} excluded The names to leave out too. Default: hidden files.
 * @returns {string[]}
 */
function filesBelow(directory, excluded = /^\./) {
  const entries = fs.readdirSync(directory, { withFileTypes: true });
  return entries
    .filter(({ name }) => !excluded.test(name) && name !== "node_modules")
    .flatMap((entry) => {
      const file = path.join(directory, entry.name);
      if (entry.isDirectory()) return filesBelow(file, excluded);
      return fs.statSync(file, { throwIfNoEntry: false })?.isFile() ? [file] : [];
    })
    .sort();
}

/**
 * @param {string | undefined} packageJson
 * @returns {string[]}
 */
function dependencies(packageJson) {
  if (packageJson === undefined) return [];
  const declared = JSON.parse(fs.readFileSync(packageJson, "utf8"));
  return Object.keys({ ...declared.dependencies, ...declared.optionalDependencies, ...declared.peerDependencies });
}

/**
 * The packages that these files import.
 * @param {string[]} files
 * @returns {string[]}
 */
function imports(files) {
  const texts = files.filter((file) => CODE.test(file)).map((file) => fs.readFileSync(file, "utf8"));
  return [...new Set(texts.flatMap((text) => Array.from(text.matchAll(IMPORT), ([, name = ""]) => name)))];
}

/**
 * The hidden packages that an installed package imports, such as `.prisma`. A generator writes them, so no package.json
 * lists them. The package's code is read only if there is one.
 * @param {string} installed
 * @param {string[]} files
 * @returns {string[]}
 */
function generatedDependencies(installed, files) {
  const hidden = ancestors(installed)
    .map((above) => path.join(above, "node_modules"))
    .flatMap((modules) => (fs.existsSync(modules) ? fs.readdirSync(modules, { withFileTypes: true }) : []))
    .filter((entry) => entry.name.startsWith(".") && !entry.isFile() && !TOOLS.includes(entry.name));
  return hidden.length === 0 ? [] : imports(files).filter((name) => hidden.some((entry) => entry.name === name));
}

/**
 * The files of this package, of all installed `dependencies` and of the packages that `code` imports, each as its path in
 * the bundle and its path here. They may be installed above the app or behind links, so the bundle gets its own tree, in
 * which each resolves the same.
 * @param {string} directory
 * @param {string[]} code The app's JavaScript files.
 * @returns {[string, string][]}
 */
function dependencyFiles(directory, code) {
  const project = findUpwards(directory, "package.json");
  // Its `type` decides how Node reads the app.
  /** @type {[string, string][]} */
  const files = project === undefined ? [] : [["package.json", project]];
  /** @type {Map<string, string>} */
  const placed = new Map();
  const queue = [{ target: ".", source: directory, names: ["rekindle", ...dependencies(project), ...imports(code)] }];
  for (const { target, source, names } of queue) {
    for (const name of names) {
      const found = findUpwards(source, path.join("node_modules", name));
      if (found === undefined || TOOLS.includes(name) || !fs.statSync(found).isDirectory()) continue;
      const installed = fs.realpathSync(found);
      const visible = ancestors(target)
        .map((above) => placed.get(path.join(above, "node_modules", name)))
        .find(Boolean);
      if (visible === installed) continue;
      const place = path.join(visible === undefined ? "." : target, "node_modules", name);
      placed.set(place, installed);
      // A linked package is a working directory, whose hidden files were never published.
      const isLinked = !installed.split(path.sep).includes("node_modules");
      const own = filesBelow(installed, isLinked ? undefined : PRIVATE).filter((file) => !NOT_RUN.test(file));
      for (const file of own) files.push([path.join(place, path.relative(installed, file)), file]);
      const declared = dependencies(own.find((file) => file === path.join(installed, "package.json")));
      queue.push({ target: place, source: installed, names: [...declared, ...generatedDependencies(installed, own)] });
    }
  }
  return files;
}

module.exports = { dependencyFiles, filesBelow, findUpwards };
