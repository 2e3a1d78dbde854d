import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import type { ExecutionContext } from 'ava'
import { bundle } from './bundle.js'

/** What the other process answers calls with: functions by name. */
export type Actions = Record<string, (...given: never[]) => unknown>

/** Answers the calls of the process that started this one. The call `block` blocks the event loop for so many milliseconds, or for good. */
export function serve(actions: Actions): void {
  process.on('message', async ({ id, name, given }: { id: number; name: string; given: never[] }) => {
    if (name === 'block') {
      // Nothing else happens here between the answer and the block.
      process.send?.({ id, value: null }, undefined, undefined, () => {
        const until = Date.now() + (given[0] ?? Number.POSITIVE_INFINITY)
        while (Date.now() < until);
      })
      return
    }
    try {
      process.send?.({ id, value: (await actions[name]?.(...given)) ?? null })
    } catch (error) {
      process.send?.({ id, error: String(error) })
    }
  })
  process.send?.({ id: 0 })
}

/** A Node.js process of its own. */
export class Process {
  readonly #child: ChildProcess
  #calls = 0

  private constructor(child: ChildProcess) {
    this.#child = child
  }

  /** Runs a script that calls `serve`; it is killed with the test. `wrapper` is a command that executes Node.js in its own place. */
  static async start(
    t: ExecutionContext,
    script: URL,
    env: NodeJS.ProcessEnv = {},
    wrapper: string[] = [],
  ): Promise<Process> {
    const [execPath, ...args] = [...wrapper, process.execPath]
    const child = fork(await bundle(script), {
      execPath,
      execArgv: args,
      env: { ...process.env, ...env },
    })
    t.teardown(() => child.kill('SIGKILL'))
    await once(child, 'message')
    return new Process(child)
  }

  /** Calls a function there. */
  call<T>(name: string, ...given: unknown[]): Promise<T> {
    const id = ++this.#calls
    return new Promise((resolve, reject) => {
      const hear = (answer: { id: number; value?: T; error?: string }): void => {
        if (answer.id !== id) return
        this.#child.off('message', hear)
        this.#child.off('exit', ended)
        if (answer.error === undefined) resolve(answer.value as T)
        else reject(new Error(answer.error))
      }
      const ended = (): void => reject(new Error(`the process ended before it answered ${name}`))
      this.#child.on('message', hear)
      this.#child.once('exit', ended)
      this.#child.send({ id, name, given })
    })
  }

  /** Sends a signal, and waits for nothing. */
  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  /** Ends it with a signal; resolves to its exit code and signal. */
  async end(signal: NodeJS.Signals): Promise<[code: number | null, signal: NodeJS.Signals | null]> {
    const ended = once(this.#child, 'exit')
    this.#child.kill(signal)
    return (await ended) as [number | null, NodeJS.Signals | null]
  }
}
