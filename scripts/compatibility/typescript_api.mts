// typescript_api OLD NEW LIBRARY_RECORDS: compares the declarations of two npm packages.
//
// Assigning one package to the other would not do: classes with private members never match, the parameters of methods are compared in both
// directions, and a record that apps pass back could not grow. This walks both APIs, and asks the compiler only about their leaves.
import { readFileSync } from "node:fs"
import { resolve } from "node:path"
import ts from "typescript"

/** `out`: the library provides the value. `in`: the app does. */
type Flow = "in" | "out"

const [oldFolder, newFolder, list] = process.argv.slice(2).map((path) => resolve(path)) as [string, string, string]
const libraryRecords = new Set(readFileSync(list, "utf8").split("\n"))

/** The declaration files that `exports` names, by their conditions. */
function entries(folder: string): Map<string, string> {
  const find = (value: unknown, path: string): [string, string][] =>
    Object.entries(value as object).flatMap(([key, inner]): [string, string][] =>
      key === "types" ? [[path, resolve(folder, inner)]] : typeof inner === "object" ? find(inner, `${path} ${key}`) : [],
    )
  return new Map(find(JSON.parse(readFileSync(resolve(folder, "package.json"), "utf8")).exports, "exports"))
}

const [oldEntries, newEntries] = [entries(oldFolder), entries(newFolder)]
const program = ts.createProgram([...oldEntries.values(), ...newEntries.values()], {
  strict: true,
  module: ts.ModuleKind.NodeNext,
  target: ts.ScriptTarget.ES2023,
  types: [],
})
const checker = program.getTypeChecker()

const text = (type: ts.Type) => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation)
const opposite = (flow: Flow): Flow => (flow === "in" ? "out" : "in")
const isOptional = (symbol: ts.Symbol) => (symbol.flags & ts.SymbolFlags.Optional) !== 0
const alternatives = (type: ts.Type) => (type.isUnion() ? type.types : [type])
const shortest = (lists: string[][]) => lists.sort((a, b) => a.length - b.length)[0]
const hasModifier = (declaration: ts.Declaration | undefined, modifier: ts.ModifierFlags) =>
  !!declaration && (ts.getCombinedModifierFlags(declaration) & modifier) !== 0
const isProtected = (declaration: ts.Declaration | undefined) => hasModifier(declaration, ts.ModifierFlags.Protected)
const isAbstract = (type: ts.Type) => hasModifier(type.symbol?.valueDeclaration, ts.ModifierFlags.Abstract)
const isRest = ({ valueDeclaration: it }: ts.Symbol) => !!it && ts.isParameter(it) && !!it.dotDotDotToken

function isHidden(declaration: ts.Declaration | undefined): boolean {
  if (!declaration) return false
  const name = ts.getNameOfDeclaration(declaration)
  const isPrivate = hasModifier(declaration, ts.ModifierFlags.Private) || (!!name && ts.isPrivateIdentifier(name))
  return isPrivate || ts.getJSDocTags(declaration).some((tag) => tag.tagName.text === "internal")
}

/** An array, a tuple, or a class or interface of the language or of a dependency. */
function isForeign(type: ts.Type): boolean {
  const isNamed = (type.symbol?.flags ?? 0) & (ts.SymbolFlags.Class | ts.SymbolFlags.Interface)
  return checker.isTupleType(type) || (!!isNamed && !!type.symbol.declarations?.[0]?.getSourceFile().fileName.includes("/node_modules/"))
}

const isOwnObject = (type: ts.Type) => (type.flags & (ts.TypeFlags.Object | ts.TypeFlags.Intersection)) !== 0 && !isForeign(type)

const results = { in: new Map<ts.Type, Map<ts.Type, string[]>>(), out: new Map<ts.Type, Map<ts.Type, string[]>>() }

function compare(path: string, old: ts.Type, now: ts.Type, flow: Flow): string[] {
  if (old === now) return []
  const known = results[flow].get(old) ?? new Map<ts.Type, string[]>()
  results[flow].set(old, known)
  // A leaf is compared again, so that each place is reported. The empty list ends recursion.
  if (!known.has(now) || !isOwnObject(old)) {
    known.set(now, [])
    known.set(now, differences(path, old, now, flow))
  }
  return known.get(now) ?? []
}

function differences(path: string, old: ts.Type, now: ts.Type, flow: Flow): string[] {
  const changed = [`${path} was ${text(old)}, and is ${text(now)}`]
  if (old.isUnion() || now.isUnion()) return ofUnions(path, alternatives(old), alternatives(now), flow)
  if (old.isTypeParameter() && now.isTypeParameter()) {
    return compare(path, old.getConstraint() ?? checker.getUnknownType(), now.getConstraint() ?? checker.getUnknownType(), "in")
  }
  if (old.flags & ts.TypeFlags.Instantiable) return text(old) === text(now) ? [] : changed
  if (isOwnObject(old) && isOwnObject(now)) return ofObjects(path, old, now, flow)
  const [before, after] = [old, now] as [ts.TypeReference, ts.TypeReference]
  if (before.target && before.target === after.target) {
    const others = checker.getTypeArguments(after)
    return checker.getTypeArguments(before).flatMap((argument, at) => compare(path, argument, others[at] ?? argument, flow))
  }
  const fits = flow === "in" ? checker.isTypeAssignableTo(old, now) : old.flags & ts.TypeFlags.Void || checker.isTypeAssignableTo(now, old)
  // An unresolved import is `any`, which would fit everything.
  return fits && !(now.flags & ts.TypeFlags.Any) ? [] : changed
}

function ofUnions(path: string, olds: ts.Type[], nows: ts.Type[], flow: Flow): string[] {
  const closest = (type: ts.Type, others: ts.Type[], against: (other: ts.Type) => string[], problem: string): string[] => {
    const alike = others.filter((other) => isOwnObject(other) === isOwnObject(type) && other.symbol?.name === type.symbol?.name)
    if (others.some((other) => against(other).length === 0)) return []
    return (type.flags & ts.TypeFlags.Object && shortest(alike.map(against))) || [`${path} ${problem} ${text(type)}`]
  }
  // Comparing with a value that is gone does not compile, so a literal has to stay in an output as well.
  const needed = olds.filter((old) => flow === "in" || old.isStringLiteral())
  const lost = needed.flatMap((old) => closest(old, nows, (now) => compare(path, old, now, flow), "can no longer be"))
  const gained = flow === "in" ? [] : nows.flatMap((now) => closest(now, olds, (old) => compare(path, old, now, flow), "can now be"))
  return [...lost, ...gained]
}

function ofObjects(path: string, old: ts.Type, now: ts.Type, flow: Flow): string[] {
  const name = (old.aliasSymbol ?? old.symbol)?.name
  const owner = name && !name.startsWith("__") && !old.aliasTypeArguments ? name : path
  const isLibraryMade = libraryRecords.has(owner) || checker.getPropertiesOfType(old).some((member) => isHidden(member.valueDeclaration))
  if (isLibraryMade && flow === "in") return compare(path, old, now, "out")
  const members = (type: ts.Type) =>
    new Map(checker.getPropertiesOfType(type).flatMap((member) => (isHidden(member.valueDeclaration) ? [] : [[member.name, member] as const])))
  const [before, after, found] = [members(old), members(now), [] as string[]]

  for (const [key, member] of before) {
    const [next, at] = [after.get(key), `${owner}.${key}`]
    if (!next) found.push(`${at} is gone`)
    else if (isProtected(next.valueDeclaration) && !isProtected(member.valueDeclaration)) found.push(`${at} is now protected`)
    else if (flow === "in" && isOptional(member) && !isOptional(next)) found.push(`${at} is now required`)
    else found.push(...compare(at, checker.getTypeOfSymbol(member), checker.getTypeOfSymbol(next), flow))
  }
  for (const [key, member] of after) {
    if (flow === "in" && !before.has(key) && !isOptional(member)) found.push(`${owner}.${key} is new, and apps would have to provide it`)
  }
  for (const { keyType, type } of checker.getIndexInfosOfType(old)) {
    const next = checker.getIndexInfosOfType(now).find((info) => info.keyType === keyType)
    found.push(...(next ? compare(`${owner}[]`, type, next.type, flow) : [`${owner} has lost its index`]))
  }
  for (const kind of [ts.SignatureKind.Call, ts.SignatureKind.Construct]) {
    const signatures = (type: ts.Type) => checker.getSignaturesOfType(type, kind).filter((each) => !isHidden(each.declaration))
    for (const signature of signatures(old)) {
      if (kind === ts.SignatureKind.Construct && isAbstract(now) && !isAbstract(old)) found.push(`${owner} is now abstract`)
      found.push(...(shortest(signatures(now).map((next) => ofSignatures(path, signature, next, flow))) ?? [`${path} cannot be called`]))
    }
  }
  return found
}

function ofSignatures(path: string, old: ts.Signature, now: ts.Signature, flow: Flow): string[] {
  const required = ({ parameters }: ts.Signature) =>
    parameters.filter(({ valueDeclaration: it }) => it && ts.isParameter(it) && !it.dotDotDotToken && !checker.isOptionalParameter(it)).length
  // A callback may ignore new arguments. But apps also call the methods of an interface that they implement, for example to wrap a store.
  const isCalledByApps = flow === "out" || (!!old.declaration && ts.isMethodSignature(old.declaration))
  const found = isCalledByApps && required(now) > required(old) ? [`${path} requires more arguments`] : []
  if (isProtected(now.declaration) && !isProtected(old.declaration)) found.push(`${path} is now protected`)
  for (const [at, parameter] of old.parameters.entries()) {
    const [next, place] = [now.parameters[at], `${path}(${parameter.name})`]
    if (!next) found.push(`${place} is gone`)
    else if (isRest(parameter) !== isRest(next)) found.push(`${place} is ${isRest(next) ? "now" : "no longer"} a rest parameter`)
    else found.push(...compare(place, checker.getTypeOfSymbol(parameter), checker.getTypeOfSymbol(next), opposite(flow)))
  }
  return [...found, ...compare(`the result of ${path}`, old.getReturnType(), now.getReturnType(), flow)]
}

function exportsOf(file: string | undefined): Map<string, ts.Symbol> {
  const source = file === undefined ? undefined : program.getSourceFile(file)
  const module = source && checker.getSymbolAtLocation(source)
  const target = (symbol: ts.Symbol) => (symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol)
  return new Map((module ? checker.getExportsOfModule(module) : []).map((symbol) => [symbol.name, target(symbol)]))
}

const pairs = [...oldEntries].flatMap(([condition, file]) => {
  const now = exportsOf(newEntries.get(condition))
  return [...exportsOf(file)].map(([name, symbol]) => [name, symbol, now.get(name)] as const)
})
const found: string[] = []
for (const [name, old, now] of pairs) {
  if (!now || (old.flags & ts.SymbolFlags.Value && !(now.flags & ts.SymbolFlags.Value))) found.push(`${name} is gone`)
  else if (old.flags & ts.SymbolFlags.Value) found.push(...compare(name, checker.getTypeOfSymbol(old), checker.getTypeOfSymbol(now), "out"))
}
// The values have shown which types apps provide. The library provides the others.
for (const [name, old, now] of pairs) {
  const type = checker.getDeclaredTypeOfSymbol(old)
  if (now && old.flags & ts.SymbolFlags.Type && !results.in.has(type)) found.push(...compare(name, type, checker.getDeclaredTypeOfSymbol(now), "out"))
}

const breaks = [...new Set(found)].sort()
for (const line of breaks) console.log(`BREAK: ${line}`)
console.log(`${pairs.length} TypeScript exports compared, ${breaks.length} breaking changes`)
process.exitCode = breaks.length > 0 || pairs.length === 0 ? 1 : 0
