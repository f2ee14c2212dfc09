/** Compiles TypeScript with the user's compiler. It checks no types, so it needs no type definitions. */

const fs = require("node:fs");
const path = require("node:path");

const { findUpwards } = require("./packages.js");

/** The options of the user's tsconfig.json that change what a program does. */
const INHERITED = /^(experimentalDecorators|emitDecoratorMetadata|useDefineForClassFields|jsx.*)$/;

/**
 * The project's compiler, or else the one behind `tsc`.
 * @returns {typeof import("typescript")}
 */
function loadCompiler() {
  const programs = (process.env["PATH"] ?? "").split(path.delimiter).map((directory) => path.join(directory, "tsc"));
  // `tsc` is a link into the package, or a script in the prefix where the package is installed.
  const places = ["../../lib/typescript.js", "../../lib/node_modules/typescript/lib/typescript.js"];
  const beside = programs
    .filter(fs.existsSync)
    .flatMap((tsc) => places.map((it) => path.join(fs.realpathSync(tsc), it)));
  const found = findUpwards(process.cwd(), "node_modules/typescript/lib/typescript.js") ?? beside.find(fs.existsSync);
  if (found === undefined) {
    throw new Error(
      "the TypeScript compiler is missing\n" +
        "hint: run `npm install --save-dev typescript@5`, or install your system's package, such as node-typescript",
    );
  }
  return require(found);
}

/**
 * Compiles files and those that they import. Throws if one has a syntax error.
 * @param {string[]} roots
 * @param {import("typescript").CompilerOptions} options
 * @param {boolean} inherit Whether the nearest tsconfig.json applies.
 * @returns {{ file: string, text: string, source: string | undefined }[]}
 */
function compile(roots, options, inherit = false) {
  const ts = loadCompiler();
  const config = inherit ? findUpwards(process.cwd(), "tsconfig.json") : undefined;
  const host = { ...ts.sys, onUnRecoverableConfigFileDiagnostic: () => undefined };
  const configured = config === undefined ? undefined : ts.getParsedCommandLineOfConfigFile(config, {}, host)?.options;
  const program = ts.createProgram(roots, {
    ...Object.fromEntries(Object.entries(configured ?? {}).filter(([name]) => INHERITED.test(name))),
    target: ts.ScriptTarget.ES2022,
    module: ts.ModuleKind.Node16,
    moduleResolution: ts.ModuleResolutionKind.Node16,
    allowJs: true,
    esModuleInterop: true,
    resolveJsonModule: true,
    rewriteRelativeImportExtensions: true,
    noLib: true,
    types: [],
    ...options,
  });
  // The definitions of a dependency may be written for a newer compiler.
  const errors = program.getSyntacticDiagnostics().filter(({ file }) => !file.isDeclarationFile);
  if (errors.length > 0) {
    const names = { getCurrentDirectory: process.cwd, getCanonicalFileName: String, getNewLine: () => "\n" };
    throw new Error(`TypeScript ${ts.version} reports:\n${ts.formatDiagnostics(errors, names).trimEnd()}`);
  }
  /** @type {ReturnType<typeof compile>} */
  const outputs = [];
  program.emit(undefined, (file, text, _mark, _onError, sources) =>
    outputs.push({ file, text, source: sources?.[0]?.fileName }),
  );
  return outputs;
}

module.exports = { compile };
