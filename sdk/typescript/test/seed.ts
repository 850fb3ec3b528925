import { createHash, randomInt } from "node:crypto"
import type { TestContext } from "node:test"

/** Draws numbers below a bound. The seed is `CONCORDAT_SEED`, or random, and is printed. */
export function seeded(t: TestContext): (bound: number) => number {
  const seed = process.env.CONCORDAT_SEED ?? randomInt(2 ** 32)
  t.diagnostic(`repeat with CONCORDAT_SEED=${seed}`)
  let draws = 0
  return (bound) => createHash("sha256").update(`${seed} ${draws++}`).digest().readUInt32BE() % bound
}
