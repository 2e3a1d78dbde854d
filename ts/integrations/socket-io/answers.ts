import { after, type Timer } from '../../common/timers.js'

/** Callbacks for the answers to a request. */
interface AnswerHandlers {
  answer: (answer: unknown) => void
  /** Called once for each server: when all its answers have come, of which there were so many, or when it has gone. */
  settled: (answers: number) => void
  /** Called if servers are missing when the time is over. */
  late?: () => void
  /** Only one client answers, whose server nobody knows. */
  single?: boolean
}

interface Open extends AnswerHandlers {
  /** By server: how many answers it gives (undefined until the server has said it), and how many have come. */
  missing: Map<string, { expected: number | undefined; heard: number }>
  timer: Timer
}

/**
 * The answers of other Socket.IO servers to requests, and those of their clients to broadcasts. A server may die before it has answered, or
 * before all its clients have: then nobody waits for the rest.
 */
export class Answers {
  readonly #open = new Map<string, Open>()

  get size(): number {
    return this.#open.size
  }

  /** Starts to wait for answers. Returns the function to call with those of this server's own clients. */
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
      // The only client has answered, so the other servers have nothing to add.
      if (handlers.single) for (const server of [...missing.keys()]) this.#settle(id, server)
    }
    const timer = after(timeoutMs, () => {
      this.#open.delete(id)
      handlers.late?.()
    })
    // A broadcast reports no error: a timer of Socket.IO itself tells the caller that the time is over.
    if (handlers.late === undefined) timer.unref()
    this.#open.set(id, { ...handlers, answer, missing, timer })
    return answer
  }

  /** Starts to wait for the answers to a request. `done` is called once, with an error if servers are missing after `timeoutMs`. */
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
        // The words of the Redis adapter.
        const text = `timeout reached: only ${settled} responses received out of ${servers.length}`
        done(new Error(text), answers)
      },
    })
  }

  /** Takes answers that came from a server. `isLast` says that there are no more. */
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

  /** A server has said how many of its clients are to answer. */
  expect(id: string, server: string, clients: number): void {
    const from = this.#open.get(id)?.missing.get(server)
    if (from === undefined) return
    from.expected = clients
    if (from.heard >= clients) this.#settle(id, server)
  }

  gone(server: string): void {
    // A packet for a single client stays open: its client may have been on that server, and then the caller must get Socket.IO's timeout.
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
