// A state of format 2 is migrated twice: the host converts its blocks, and then the core its database. The app sees one task.
import type { TaskProgress } from "./types.js"

const TOTAL = 1000
/** The share of the conversion. */
const CONVERSION = 200

export class Progress {
  #hasConverted = false

  constructor(private readonly report: (progress: TaskProgress) => void) {}

  /** This fraction of the blocks is converted. */
  readonly ofConversion = (fraction: number): void => {
    this.#hasConverted = true
    this.#reportMigration(CONVERSION * fraction)
  }

  ofCore(progress: TaskProgress): void {
    if (!this.#hasConverted) this.report(progress)
    else if (progress.done < progress.total) this.#reportMigration(CONVERSION + ((TOTAL - CONVERSION) * progress.done) / progress.total)
  }

  /** The state is open. */
  finish(): void {
    if (this.#hasConverted) this.#reportMigration(TOTAL)
    this.#hasConverted = false
  }

  #reportMigration(done: number): void {
    this.report({ task: "migration", done: Math.floor(done), total: TOTAL })
  }
}
