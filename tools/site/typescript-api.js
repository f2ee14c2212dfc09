/** Prints the TypeScript SDK's API reference as Markdown: the declaration and doc comment of each export. */

"use strict";

const path = require("node:path");
const ts = require("typescript");

const SDK = path.resolve(__dirname, "../../clients/typescript");

/**
 * Compiles the SDK to declaration files, which have neither bodies nor `@internal` items.
 *
 * @returns {ts.Program} A program of those files, with the entry point as its root.
 */
function declarations() {
  const { config } = ts.readConfigFile(path.join(SDK, "tsconfig.json"), ts.sys.readFile);
  const { options, fileNames } = ts.parseJsonConfigFileContent(config, ts.sys, SDK);
  /** @type {Map<string, string>} */
  const emitted = new Map();
  ts.createProgram(fileNames, { ...options, emitDeclarationOnly: true }).emit(undefined, (name, text) => {
    emitted.set(name, text);
  });
  const host = ts.createCompilerHost(options, true);
  host.readFile = (name) => emitted.get(name) ?? ts.sys.readFile(name);
  host.fileExists = (name) => emitted.has(name) || ts.sys.fileExists(name);
  host.directoryExists = () => true;
  return ts.createProgram([path.join(SDK, "dist/index.d.ts")], { ...options, noLib: true, types: [] }, host);
}

/**
 * @param {ts.Node} node
 * @returns {string} Its doc comment, with the tags as a list.
 */
function comment(node) {
  const leading = node.getFullText().slice(0, node.getLeadingTriviaWidth());
  return ([...leading.matchAll(/\/\*\*([^]*?)\*\//g)].at(-1)?.[1] ?? "")
    .replace(/^ *\* ?/gm, "")
    .replace(/^@param (\w+)/gm, "\n* `$1`:")
    .replace(/^@throws (\w+)/gm, "\n* Throws `$1`")
    .replace(/^@returns/gm, "\n* Returns:")
    .trim();
}

/** @param {string} text */
function code(text) {
  return "```ts\n" + text.replace(/^export (declare )?/, "") + "\n```";
}

/**
 * @param {string} name
 * @param {ts.Declaration} node
 * @returns {string[]} Markdown blocks. Each method gets a heading, and properties stay in the declaration.
 */
function describe(name, node) {
  if (!ts.isClassDeclaration(node) && !ts.isInterfaceDeclaration(node)) {
    const statement = ts.isVariableDeclaration(node) ? node.parent.parent : node;
    return [code(statement.getText()), comment(statement)];
  }
  const members = [...node.members].filter((member) => !/^(private |#)/.test(member.getText()));
  const methods = members.filter((member) => ts.isMethodDeclaration(member) || ts.isMethodSignature(member));
  const properties = members.filter((member) => !methods.includes(member)).map((member) => member.getFullText());
  const head = node.getSourceFile().text.slice(node.getStart(), node.members.pos);
  return [
    comment(node),
    code(`${head}${properties.join("")}${properties.length ? "\n" : ""}}`),
    ...methods.flatMap((method) => [`### ${name}.${method.name?.getText()}`, code(method.getText()), comment(method)]),
  ];
}

/**
 * @param {ts.TypeChecker} checker
 * @param {ts.Symbol} module
 * @param {string} prefix The namespace under which the module is exported.
 * @returns {string[]}
 */
function describeExports(checker, module, prefix) {
  const exported = checker.getExportsOfModule(module).sort((a, b) => a.name.localeCompare(b.name, "en"));
  return exported.flatMap((alias) => {
    const symbol = alias.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(alias) : alias;
    const name = prefix + alias.name;
    if (!symbol.declarations) throw new Error(`the export ${name} has no declaration`);
    if (symbol.declarations.some(ts.isSourceFile)) return describeExports(checker, symbol, `${name}.`);
    return [`## ${name}`, ...symbol.declarations.flatMap((node) => describe(name, node))];
  });
}

const program = declarations();
const checker = program.getTypeChecker();
const entry = program.getSourceFile(program.getRootFileNames()[0] ?? "");
const sdk = entry && checker.getSymbolAtLocation(entry);
if (!sdk) throw new Error("the SDK has no entry point");
const introduction =
  "This page is generated from the package's declarations. " +
  "[TypeScript SDK](../reference/typescript-sdk.md) lists the differences from Python.";
console.log(["# TypeScript API", introduction, ...describeExports(checker, sdk, "")].filter(Boolean).join("\n\n"));
