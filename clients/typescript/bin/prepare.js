/**
 * Usage: node prepare.js FILE OUT [ROOT [--compile-only]]
 *
 * Writes the manifest of an app file to OUT. The `rekindle` binary unpacks this package and runs this script in the
 * app's directory. It installs the package in the project's ROOT if it is missing, and compiles TypeScript into `.rekindle/`.
 * With --compile-only, OUT gets the paths of the launcher and of the compiled file instead.
 */

const { spawnSync } = require("node:child_process");
const { createHash } = require("node:crypto");
const fs = require("node:fs");
const path = require("node:path");

const { cached } = require("./cache.js");
const { compile, loadCompiler } = require("./compiler.js");
const { dependencyFiles, filesBelow, findUpwards } = require("./packages.js");

const PACKAGE = path.dirname(__dirname);
/** Marks a copy that this script installed, and may therefore replace. */
const STAMP = ".installed-by-rekindle";
/** Child processes must not inherit the agent's socket as standard input, and Node cannot move a descriptor. */
const LAUNCH =
  'node=$0; [ -x "$node" ] || node=node; ' +
  'exec 3<&"$REKINDLE_WORKER_FD" </dev/null; REKINDLE_WORKER_FD=3 exec "$node" "$@"';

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

/**
 * The compiled files of this package, by their paths in it.
 * @param {string[]} sources
 */
function compilePackage(sources) {
  const options = { declaration: true, stripInternal: true, noLib: false, outDir: path.join(PACKAGE, "dist") };
  return Object.fromEntries(compile(sources, options).map(({ file, text }) => [path.relative(PACKAGE, file), text]));
}

/** @param {string} root */
function installPackage(root) {
  const sources = filesBelow(path.join(PACKAGE, "src"));
  const stamp = digest(sources);
  const found = findUpwards(process.cwd(), "node_modules/rekindle/package.json");
  const target = found === undefined ? path.resolve(root, "node_modules/rekindle") : path.dirname(found);
  const stampFile = path.join(target, STAMP);
  if (found !== undefined && (!fs.existsSync(stampFile) || fs.readFileSync(stampFile, "utf8") === stamp)) return;
  const settings = digest([path.join(PACKAGE, "package.json"), ...filesBelow(__dirname)]);
  const compiled = cached(`${loadCompiler().version} ${settings} ${stamp}`, () => compilePackage(sources));
  for (const [name, text] of Object.entries(compiled)) write(path.join(target, name), text);
  // An interrupted installation has no package.json yet, or still has the old stamp.
  write(stampFile, stamp);
  write(path.join(target, "package.json"), fs.readFileSync(path.join(PACKAGE, "package.json"), "utf8"));
}

/**
 * @param {string} file
 * @param {string} out
 * @param {string} root
 * @param {boolean} compilesOnly
 */
function prepare(file, out, root, compilesOnly) {
  installPackage(root);
  const build = path.resolve(".rekindle", path.basename(file));
  const launcher = path.resolve(".rekindle/main.cjs");
  const outputs = /\.[cm]?ts$/.test(file) ? compile([file], { inlineSourceMap: true, outDir: build }, true) : [];
  const entry = path.relative(".", outputs.find(({ source }) => source === file)?.file ?? file);
  write(".rekindle/.gitignore", "*\n");
  write(launcher, 'require("rekindle/main");\n');
  for (const output of outputs) write(output.file, output.text);
  if (compilesOnly) return fs.writeFileSync(out, JSON.stringify([launcher, path.resolve(entry)]));

  const node = [process.execPath, "--enable-source-maps", path.relative(".", launcher)];
  const command = ["sh", "-c", LAUNCH, ...node, "worker", entry];
  const { status } = spawnSync(process.execPath, [...node.slice(1), "describe", entry, out, ...command], {
    stdio: "inherit",
  });
  if (status !== 0) process.exit(1);
  const manifest = fs.readFileSync(out, "utf8");
  if (manifest === "") return;
  const built = [launcher, ...outputs.map((output) => output.file)].map((source) => [
    path.relative(".", source),
    source,
  ]);
  const code = [file, ...outputs.map((output) => output.file)];
  const files = Object.fromEntries([...built, ...dependencyFiles(process.cwd(), code)]);
  fs.writeFileSync(out, JSON.stringify({ ...JSON.parse(manifest), files }));
}

try {
  const [file = "", out = "", root = ".", flag] = process.argv.slice(2);
  prepare(path.resolve(file), out, root, flag === "--compile-only");
} catch (error) {
  console.error(`error: ${error instanceof Error ? error.message : String(error)}`);
  process.exit(1);
}
