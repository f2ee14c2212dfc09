/**
 * Usage: node install.js [ROOT]
 *
 * Compiles this package into its `dist/`. With ROOT, also installs it in that project if it is missing there.
 */

const { execFileSync } = require("node:child_process");
const { createHash } = require("node:crypto");
const fs = require("node:fs");
const path = require("node:path");

const { cached } = require("./cache.js");
const { compile, loadCompiler } = require("./compiler.js");
const { filesBelow, findUpwards } = require("./packages.js");

const PACKAGE = path.dirname(__dirname);
/** Marks a copy that this script installed, and may therefore replace. */
const STAMP = ".installed-by-rekindle";
const SOURCES = filesBelow(path.join(PACKAGE, "src"));

/**
 * Replaces a file in one step, because workers may be reading it.
 * @param {string} file
 * @param {string} text
 */
function write(file, text) {
  if (fs.existsSync(file) && fs.readFileSync(file, "utf8") === text) return;
  fs.mkdirSync(path.dirname(file), { recursive: true });
  fs.writeFileSync(`${file}.${process.pid}`, text);
  fs.renameSync(`${file}.${process.pid}`, file);
}

/** @param {string[]} files */
function digest(files) {
  return files.reduce((hash, file) => hash.update(fs.readFileSync(file)), createHash("sha256")).digest("hex");
}

/** The compiled files of this package, by their paths in it. */
function compilePackage() {
  const options = { declaration: true, stripInternal: true, noLib: false, outDir: path.join(PACKAGE, "dist") };
  return Object.fromEntries(compile(SOURCES, options).map(({ file, text }) => [path.relative(PACKAGE, file), text]));
}

/** @param {string} target */
function buildInto(target) {
  const settings = digest([path.join(PACKAGE, "package.json"), ...filesBelow(__dirname)]);
  const compiled = cached(`${loadCompiler().version} ${settings} ${digest(SOURCES)}`, compilePackage);
  for (const [name, text] of Object.entries(compiled)) write(path.join(target, name), text);
}

/**
 * Compiles a copy that a package manager has installed as source, without running its script.
 * @param {string} installed
 */
function completeInstallation(installed) {
  const script = path.join(installed, "bin/install.js");
  if (fs.existsSync(script) && !fs.existsSync(path.join(installed, "dist"))) execFileSync(process.execPath, [script]);
}

/** @param {string} root */
function installPackage(root) {
  const stamp = digest(SOURCES);
  const found = findUpwards(process.cwd(), "node_modules/rekindle/package.json");
  const target = found === undefined ? path.resolve(root, "node_modules/rekindle") : path.dirname(found);
  const stampFile = path.join(target, STAMP);
  if (found !== undefined && !fs.existsSync(stampFile)) return completeInstallation(target);
  if (found !== undefined && fs.readFileSync(stampFile, "utf8") === stamp) return;
  buildInto(target);
  // An interrupted installation has no package.json yet, or still has the old stamp.
  write(stampFile, stamp);
  write(path.join(target, "package.json"), fs.readFileSync(path.join(PACKAGE, "package.json"), "utf8"));
}

module.exports = { installPackage, write };

if (require.main === module) {
  try {
    const [root] = process.argv.slice(2);
    buildInto(PACKAGE);
    if (root !== undefined) installPackage(root);
  } catch (error) {
    console.error(`error: ${error instanceof Error ? error.message : String(error)}`);
    process.exit(1);
  }
}
