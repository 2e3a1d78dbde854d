// Records the calls of one member in a file, which outlives a killed process.
import { openSync, writeSync } from 'node:fs'
import { type Feature, featureOf } from '../features.ts'
import { type Call, now } from '../history.ts'

type Fields = Partial<Call> & { op: string }

export class Journal {
  readonly run: string
  /** For each feature, the start of the latest call that succeeded. */
  readonly worked: Partial<Record<Feature, number>> = {}
  readonly #file: number
  #count = 0

  constructor(path: string, run: string) {
    this.#file = openSync(path, 'a')
    this.run = run
  }

  /** Writes the call. A later line replaces an earlier one with the same ID. */
  save(call: Call): void {
    writeSync(this.#file, `${JSON.stringify(call)}\n`)
    const feature = featureOf(call)
    if (feature !== undefined) this.worked[feature] = Math.max(this.worked[feature] ?? 0, call.start)
  }

  /** Records an observation. */
  note(fields: Fields): Call {
    const call = { ...this.#begin(fields), result: 'ok' }
    this.save(call)
    return call
  }

  /** Records a call before `act` makes it, and again with its result. `act` may add fields. Never rejects. */
  async record(fields: Fields, act: (call: Call) => unknown): Promise<Call> {
    const call = this.#begin(fields)
    this.save(call)
    try {
      const pending = act(call)
      if (pending instanceof Promise) await pending
      call.result = 'ok'
    } catch (error) {
      const { code, name, message, mayHaveRun } = error as Error & { code?: string; mayHaveRun?: boolean }
      Object.assign(call, { result: code ?? name, message, mayHaveRun })
    }
    call.end = now()
    this.save(call)
    return call
  }

  #begin(fields: Fields): Call {
    const start = fields.start ?? now()
    return { id: `${this.run}.${this.#count++}`, run: this.run, start, end: now(), ...fields }
  }
}
