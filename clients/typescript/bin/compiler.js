/** Compiles TypeScript with the user's compiler. It checks no types, so it needs no type definitions. */

const fs = require("node:fs");
const path = require("node:path");

const { findUpwards } = require("./packages.js");

/** The options of the user's tsconfig.json that change what a program does. */
const INHERITED = new Set([
  ...["experimentalDecorators", "emitDecoratorMetadata", "useDefineForClassFields", "esModuleInterop"],
  ...["importsNotUsedAsValues", "preserveValueImports", "verbatimModuleSyntax", "preserveConstEnums"],
  ...["strict", "strictNullChecks", "alwaysStrict"],
  ...["jsx", "jsxFactory", "jsxFragmentFactory", "jsxImportSource"],
]);
/** The compiler's codes for a file that is missing or unreadable. */
const UNREADABLE = [5012, 5083, 6053];
/** The compiler's code for an option whose value it does not know. */
const UNKNOWN_VALUE = 6046;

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
 * The options with which the program behaves as the project's own build does. The output is always ES2022, which every
 * supported Node runs, so the semantics of class fields that the project's `target` implies are made explicit.
 * @param {typeof import("typescript")} ts
 * @returns {import("typescript").CompilerOptions}
 */
function projectOptions(ts) {
  const config = findUpwards(process.cwd(), "tsconfig.json");
  const host = { ...ts.sys, onUnRecoverableConfigFileDiagnostic: () => undefined };
  const parsed = config === undefined ? undefined : ts.getParsedCommandLineOfConfigFile(config, {}, host);
  if (parsed === undefined) return {};
  const { options } = parsed;
  const errors = parsed.errors.map(({ code, messageText }) => ({
    code,
    text: ts.flattenDiagnosticMessageText(messageText, " "),
  }));
  const inherited = Object.fromEntries(Object.entries(options).filter(([name]) => INHERITED.has(name)));
  const unreadable = errors.find(({ code }) => UNREADABLE.includes(code));
  if (unreadable !== undefined) console.error(`warning: ${config} applies only in part: ${unreadable.text}`);
  const isTooNew = errors.some(({ code, text }) => code === UNKNOWN_VALUE && /'--(target|module)'/.test(text));
  const isNodeModule = (options.module ?? 0) >= ts.ModuleKind.Node16 && (options.module ?? 0) <= ts.ModuleKind.NodeNext;
  const defaultIsModern = isNodeModule || isTooNew || unreadable !== undefined || parseInt(ts.version) >= 6;
  const isModern = options.target === undefined ? defaultIsModern : options.target >= ts.ScriptTarget.ES2022;
  return { useDefineForClassFields: isModern, ...inherited };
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
  const program = ts.createProgram(roots, {
    esModuleInterop: true,
    ...(inherit ? projectOptions(ts) : {}),
    target: ts.ScriptTarget.ES2022,
    module: ts.ModuleKind.Node16,
    moduleResolution: ts.ModuleResolutionKind.Node16,
    allowJs: true,
    resolveJsonModule: true,
    rewriteRelativeImportExtensions: true,
    noLib: true,
    // Before it emits, the compiler would check all definition files.
    skipLibCheck: true,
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

module.exports = { compile, loadCompiler };
