// Puts the timers and the clock of the library into virtual time. The library keeps those that it finds when
// it is loaded, so a test file imports this one before it, and can have no real members. The test runner
// keeps the real timers.
import { scheduler } from 'node:timers/promises'
import { Scheduler, type Task } from './scheduler.ts'

/** The scheduler behind the library's timers and clock. The library uses the one that was created last. */
export class Loop extends Scheduler {
  constructor(seed: number) {
    super(seed)
    present = this
  }

  /** Lets the calls that were started before it schedule their first timers. */
  override async run(ms?: number): Promise<void> {
    await this.settle()
    await super.run(ms)
  }
}

let present: Loop

class Timer {
  #task: Task

  constructor(act: () => void, ms: number, repeats: boolean) {
    const arm = (): Task =>
      present.at(Math.max(1, ms), () => {
        if (repeats) this.#task = arm()
        act()
      })
    this.#task = arm()
  }

  clear(): void {
    this.#task.act = undefined
  }

  ref = (): this => this
  unref = (): this => this
}

function sleep(ms: number, { signal }: { signal?: AbortSignal } = {}): Promise<void> {
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(new DOMException('the sleep was aborted', 'AbortError'))
    if (signal?.aborted) return abort()
    signal?.addEventListener('abort', abort)
    present.at(Math.max(1, ms), () => {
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
    performance: { now: () => present.time },
  }),
  replace(scheduler, { wait: sleep }),
]
const timers = await import('../../ts/common/timers.ts')
for (const restore of replaced) restore()
if (timers.setTimeout === setTimeout) throw new Error('the library was loaded before its virtual time')
