import { after, type Timer } from '../../common/timers.js'

/** Callbacks for the responses to one request. */
interface AnswerHandlers {
  answer: (answer: unknown) => void
  /** Called once per server, with its number of responses, when it has sent them all or is gone. */
  settled: (answers: number) => void
  /** Called if some servers have not finished by the timeout. */
  late?: () => void
  /** Whether exactly one client will respond, from an unknown server. */
  single?: boolean
}

interface Open extends AnswerHandlers {
  /**
   * The servers that have not finished, with their expected (undefined until announced) and received numbers
   * of responses.
   */
  missing: Map<string, { expected: number | undefined; heard: number }>
  timer: Timer
}

/**
 * Tracks pending Socket.IO requests: it collects other servers' responses, and their clients'
 * acknowledgements of broadcasts. When a server dies, requests stop waiting for its remaining responses.
 */
export class Answers {
  readonly #open = new Map<string, Open>()

  get size(): number {
    return this.#open.size
  }

  /**
   * Starts waiting for responses from `servers`. Returns the callback for the acknowledgements of local
   * clients.
   */
  open(
    id: string,
    servers: Iterable<string>,
    timeoutMs: number,
    handlers: AnswerHandlers,
  ): AnswerHandlers['answer'] {
    const missing: Open['missing'] = new Map()
    for (const server of servers) missing.set(server, { expected: undefined, heard: 0 })
    const answer = (value: unknown): void => {
      handlers.answer(value)
      // The only client has responded, so stop waiting for the other servers.
      if (handlers.single) for (const server of [...missing.keys()]) this.#settle(id, server)
    }
    const timer = after(timeoutMs, () => {
      this.#open.delete(id)
      handlers.late?.()
    })
    // For a broadcast this timer only cleans up. Socket.IO's own timer reports the timeout to the caller.
    if (handlers.late === undefined) timer.unref()
    this.#open.set(id, { ...handlers, answer, missing, timer })
    return answer
  }

  /**
   * Collects the responses to a request. Calls `done` once, with an error if some servers have not finished
   * within `timeoutMs`.
   */
  request(
    id: string,
    servers: readonly string[],
    timeoutMs: number,
    done: (error: Error | null, answers: unknown[]) => void,
  ): void {
    const answers: unknown[] = []
    let settled = 0
    this.open(id, servers, timeoutMs, {
      answer: (answer) => answers.push(answer),
      settled: () => {
        if (++settled === servers.length) done(null, answers)
      },
      late: () => {
        // Same message as in the Redis adapter.
        const text = `timeout reached: only ${settled} responses received out of ${servers.length}`
        done(new Error(text), answers)
      },
    })
  }

  /** Records responses from a server. `isLast` means that it will send no more. */
  take(id: string, server: string, answers: readonly unknown[], isLast = false): void {
    const open = this.#open.get(id)
    const from = open?.missing.get(server)
    if (open === undefined || from === undefined) return
    for (const answer of answers) {
      from.heard++
      open.answer(answer)
    }
    if (isLast || from.heard === from.expected) this.#settle(id, server)
  }

  /** Records how many of a server's clients will acknowledge a broadcast. */
  expect(id: string, server: string, clients: number): void {
    const from = this.#open.get(id)?.missing.get(server)
    if (from === undefined) return
    from.expected = clients
    if (from.heard >= clients) this.#settle(id, server)
  }

  gone(server: string): void {
    // A request to a single client stays pending. The client may have been on that server, and the caller
    // must then get Socket.IO's timeout.
    for (const [id, { single }] of [...this.#open]) if (!single) this.#settle(id, server)
  }

  #settle(id: string, server: string): void {
    const open = this.#open.get(id)
    const from = open?.missing.get(server)
    if (open === undefined || from === undefined) return
    open.missing.delete(server)
    if (open.missing.size === 0) {
      this.#open.delete(id)
      open.timer.cancel()
    }
    open.settled(from.heard)
  }
}
