// Prints one fact per line about the exports of a TypeScript module: node typescript_sdk.js ENTRY
"use strict";

const ts = require("typescript");

const entry = process.argv[2] ?? "";
const options = { target: ts.ScriptTarget.ES2022, module: ts.ModuleKind.Node16, lib: ["lib.es2022.d.ts"], types: [], strict: true };
const program = ts.createProgram([entry], options);
const checker = program.getTypeChecker();
const PRIMITIVE = ts.TypeFlags.StringLike | ts.TypeFlags.NumberLike | ts.TypeFlags.BooleanLike | ts.TypeFlags.BigIntLike;

/** @param {ts.Declaration} declaration */
function isPublic(declaration) {
  const name = ts.getNameOfDeclaration(declaration);
  return (
    !program.isSourceFileDefaultLibrary(declaration.getSourceFile()) &&
    !(ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.Private) &&
    !(name && ts.isPrivateIdentifier(name)) &&
    !ts.getJSDocTags(declaration).some((tag) => tag.tagName.text === "internal")
  );
}

/**
 * The primitive alternatives of a type. A union may grow without losing a fact.
 * @param {string} path
 * @param {ts.Type} type
 */
function printPrimitives(path, type) {
  for (const part of type.isUnion() ? type.types : [type]) {
    if (part.flags & PRIMITIVE) console.log(`${path}: may be ${checker.typeToString(part)}`);
  }
}

/**
 * @param {string} path
 * @param {readonly ts.Signature[]} signatures
 */
function printSignatures(path, signatures) {
  for (const signature of signatures) {
    const declaration = signature.getDeclaration();
    if (!declaration || !isPublic(declaration)) continue;
    const { parameters } = declaration;
    const required = parameters.filter((it) => !it.dotDotDotToken && !checker.isOptionalParameter(it)).length;
    for (let count = required; count <= parameters.length; count++) console.log(`${path}: accepts ${count} argument(s)`);
    parameters.forEach((parameter, at) => printPrimitives(`${path} argument ${at + 1}`, checker.getTypeAtLocation(parameter)));
    printPrimitives(`${path} result`, signature.getReturnType());
    if (signature.getReturnType().getSymbol()?.name === "Promise") console.log(`${path}: returns a promise`);
  }
}

/**
 * @param {string} path
 * @param {ts.Type} type
 */
function printMembers(path, type) {
  for (const member of checker.getPropertiesOfType(type)) {
    const declaration = member.declarations?.find(isPublic);
    if (!declaration) continue;
    // The name of a symbol-keyed member ends in a number that differs between compilations.
    const name = `${path}.${member.name.replace(/@\d+$/, "")}`;
    const memberType = checker.getTypeOfSymbolAtLocation(member, declaration);
    console.log(`${name}: exists`);
    if (member.flags & ts.SymbolFlags.Optional) console.log(`${name}: is optional`);
    printPrimitives(name, memberType);
    printSignatures(name, memberType.getNonNullableType().getCallSignatures());
  }
}

/**
 * @param {string} scope
 * @param {ts.Symbol} namespace
 */
function printExports(scope, namespace) {
  for (const exported of checker.getExportsOfModule(namespace)) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const path = `${scope}.${exported.name}`;
    const declaration = symbol.declarations?.find(isPublic);
    if (!declaration) continue;
    if (symbol.flags & ts.SymbolFlags.ValueModule) {
      printExports(path, symbol);
    } else if (symbol.flags & ts.SymbolFlags.Value) {
      const type = checker.getTypeOfSymbolAtLocation(symbol, declaration);
      console.log(`${path}: is a value`);
      printSignatures(path, [...type.getCallSignatures(), ...type.getConstructSignatures()]);
      printMembers(`${path} static`, type);
    }
    if (symbol.flags & ts.SymbolFlags.Type) {
      const type = checker.getDeclaredTypeOfSymbol(symbol);
      console.log(`${path}: is a type`);
      printPrimitives(path, type);
      printSignatures(path, type.getCallSignatures());
      printMembers(path, type);
      for (const base of type.getBaseTypes() ?? []) console.log(`${path}: extends ${base.getSymbol()?.name}`);
    }
  }
}

const source = program.getSourceFile(entry);
const root = source && checker.getSymbolAtLocation(source);
if (!root) throw new Error(`${entry} is not a module`);
printExports("rekindle", root);
