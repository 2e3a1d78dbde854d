// Puts the timers and the clock of the library into virtual time. The library keeps those that it finds when it is loaded, so a test file
// imports this one before it, and can have no real members. The test runner keeps the real timers.
import { syncBuiltinESMExports } from 'node:module'
import promises from 'node:timers/promises'
import { seeded } from './seeded.js'

interface Due {
  at: number
  /** Undefined once it was cancelled. */
  act: (() => void) | undefined
}

/** The event loop of one process, and the random numbers of one history. The library uses the one that was made last. */
export class Loop {
  now = 0
  readonly random: () => number
  /** What is due first comes last. */
  readonly #queue: Due[] = []

  constructor(seed: number) {
    this.random = seeded(seed)
    present = this
  }

  upTo(most: number): number {
    return this.random() * most
  }

  pick<T>(among: readonly T[]): T {
    return among[Math.floor(this.upTo(among.length))] as T
  }

  /** Does something in a later turn. */
  later(ms: number, act: () => void): Due {
    const due = { at: this.now + ms, act }
    this.#queue.splice(this.#queue.findLastIndex(({ at }) => at > due.at) + 1, 0, due)
    return due
  }

  /** Turns until this time, or until nothing is left to do. Code that blocks the loop adds to `now`, and what was due meanwhile is late. */
  async run(until: number): Promise<void> {
    for (;;) {
      await new Promise(setImmediate)
      const next = this.#queue.pop()
      if (next === undefined || next.at > until) return
      this.now = Math.max(this.now, next.at)
      next.act?.()
    }
  }
}

let present: Loop

class Timer {
  #due: Due

  constructor(act: () => void, ms: number, repeats: boolean) {
    const arm = (): Due =>
      present.later(Math.max(1, ms), () => {
        if (repeats) this.#due = arm()
        act()
      })
    this.#due = arm()
  }

  clear(): void {
    this.#due.act = undefined
  }

  ref = (): this => this
  unref = (): this => this
}

function sleep(ms: number, _value: undefined, { signal }: { signal?: AbortSignal } = {}): Promise<void> {
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(new DOMException('the sleep was aborted', 'AbortError'))
    if (signal?.aborted) return abort()
    signal?.addEventListener('abort', abort)
    present.later(Math.max(1, ms), () => {
      signal?.removeEventListener('abort', abort)
      resolve()
    })
  })
}

/** Gives an object other properties, until the returned function is called. */
function replace(object: object, others: object): () => void {
  const before = Object.keys(others).map((name) => [name, Reflect.get(object, name)])
  Object.assign(object, others)
  return () => void Object.assign(object, Object.fromEntries(before))
}

const replaced = [
  replace(globalThis, {
    setTimeout: (act: () => void, ms: number) => new Timer(act, ms, false),
    setInterval: (act: () => void, ms: number) => new Timer(act, ms, true),
    clearTimeout: (timer?: Timer) => timer?.clear(),
    clearInterval: (timer?: Timer) => timer?.clear(),
    performance: { now: () => present.now },
  }),
  replace(promises, { setTimeout: sleep }),
]
syncBuiltinESMExports()
const timers = await import('../../ts/common/timers.js')
for (const restore of replaced) restore()
syncBuiltinESMExports()
if (timers.setTimeout === setTimeout) throw new Error('the library was loaded before its virtual time')
