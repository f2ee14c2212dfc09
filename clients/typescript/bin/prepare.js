/**
 * Usage: node prepare.js FILE OUT [ROOT [--compile-only]]
 *
 * Writes the manifest of an app file to OUT. The `rekindle` binary unpacks this package and runs this script in the
 * app's directory. It installs the package in the project's ROOT if it is missing, and compiles TypeScript into `.rekindle/`.
 * With --compile-only, OUT gets the paths of the launcher and of the compiled file instead.
 */

const { spawnSync } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");

const { compile } = require("./compiler.js");
const { installPackage, write } = require("./install.js");
const { dependencyFiles } = require("./packages.js");

/** Child processes must not inherit the agent's socket as standard input, and Node cannot move a descriptor. */
const LAUNCH =
  'node=$0; [ -x "$node" ] || node=node; ' +
  'exec 3<&"$REKINDLE_WORKER_FD" </dev/null; REKINDLE_WORKER_FD=3 exec "$node" "$@"';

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

/** @param {string} directory */
function isReadOnly(directory) {
  try {
    fs.accessSync(directory, fs.constants.W_OK);
    return false;
  } catch {
    return true;
  }
}

try {
  const [file = "", out = "", root = ".", flag] = process.argv.slice(2);
  prepare(path.resolve(file), out, root, flag === "--compile-only");
} catch (error) {
  console.error(`error: ${error instanceof Error ? error.message : String(error)}`);
  const { code, path: target } = /** @type {NodeJS.ErrnoException} */ (Object(error));
  if (target !== undefined && isReadOnly(process.cwd()) && ["EROFS", "EACCES", "ENOENT"].includes(code ?? "")) {
    console.error(
      `hint: this command writes to ${path.resolve(".rekindle")}, and to node_modules unless that has the package; ` +
        "mount a writable volume there, or compile the app when you build its image and call `app.serve()`",
    );
  }
  process.exit(1);
}
