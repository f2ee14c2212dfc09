/** Finds the installed packages that an app's workers need, so that a deployment can carry them. */

const fs = require("node:fs");
const path = require("node:path");

const NOT_RUN = /\.(d\.[cm]?ts|map|md)$/;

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
 * Leaves out hidden files and nested packages.
 * @param {string} directory
 * @returns {string[]}
 */
function filesBelow(directory) {
  const entries = fs.readdirSync(directory, { withFileTypes: true });
  return entries
    .filter(({ name }) => !name.startsWith(".") && name !== "node_modules")
    .flatMap((entry) => {
      const file = path.join(directory, entry.name);
      if (entry.isDirectory()) return filesBelow(file);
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
 * The files of this package and of all installed `dependencies`, each as its path in the bundle and its path here. They
 * may be installed above the app or behind links, so the bundle gets its own tree, in which each resolves the same.
 * @param {string} directory
 * @returns {[string, string][]}
 */
function dependencyFiles(directory) {
  const project = findUpwards(directory, "package.json");
  /** @type {Map<string, string>} */
  const placed = new Map();
  const queue = [{ target: ".", source: directory, names: ["rekindle", ...dependencies(project)] }];
  for (const { target, source, names } of queue) {
    for (const name of names) {
      const packageJson = findUpwards(source, path.join("node_modules", name, "package.json"));
      if (packageJson === undefined) continue;
      const installed = fs.realpathSync(path.dirname(packageJson));
      const visible = ancestors(target)
        .map((above) => placed.get(path.join(above, "node_modules", name)))
        .find(Boolean);
      if (visible === installed) continue;
      const place = path.join(visible === undefined ? "." : target, "node_modules", name);
      placed.set(place, installed);
      queue.push({ target: place, source: installed, names: dependencies(packageJson) });
    }
  }
  // Its `type` decides how Node reads the app.
  /** @type {[string, string][]} */
  const files = project === undefined ? [] : [["package.json", project]];
  for (const [target, source] of placed) {
    for (const file of filesBelow(source)) {
      if (!NOT_RUN.test(file)) files.push([path.join(target, path.relative(source, file)), file]);
    }
  }
  return files;
}

module.exports = { dependencyFiles, filesBelow, findUpwards };
