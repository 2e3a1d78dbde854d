import { after, afterPendingReads, type Timer } from '../../common/timers.ts'

/** Callbacks for the responses to one request. */
export interface ResponseHandlers {
  onResponse: (response: unknown) => void
  /**
   * Called once per server, when the server has sent all its responses or is gone. Gets the number of
   * responses.
   */
  onSettled: (responses: number) => void
  /** Called if some servers have not finished by the timeout. */
  onTimeout?: (unfinished: string[]) => void
  /** Whether the request is for a single client, so that the first response completes it. */
  single?: boolean
}

interface PendingRequest extends ResponseHandlers {
  /**
   * The servers that still owe responses, each with the number of responses expected and received. `expected`
   * is undefined until the server has announced it.
   */
  unfinished: Map<string, { expected: number | undefined; received: number }>
  timer: Timer
}

/**
 * Tracks pending Socket.IO requests: it collects other servers' responses, and their clients'
 * acknowledgements of broadcasts. When a server dies, requests stop waiting for its remaining responses.
 */
export class PendingRequests {
  readonly #pending = new Map<string, PendingRequest>()

  get size(): number {
    return this.#pending.size
  }

  /** Whether a request waits for other servers themselves, and not for their clients. */
  get awaitsServers(): boolean {
    return [...this.#pending.values()].some(({ onTimeout }) => onTimeout !== undefined)
  }

  /** The servers that owe a response. */
  awaitedServers(): Set<string> {
    return new Set([...this.#pending.values()].flatMap(({ unfinished }) => [...unfinished.keys()]))
  }

  /** Starts waiting for responses from `servers`. */
  open(id: string, servers: Iterable<string>, timeoutMs: number, handlers: ResponseHandlers): void {
    const unfinished: PendingRequest['unfinished'] = new Map()
    for (const server of servers) unfinished.set(server, { expected: undefined, received: 0 })
    const timeOut = (): void => {
      if (this.#pending.delete(id)) handlers.onTimeout?.([...unfinished.keys()])
    }
    const timer = after(timeoutMs, () => afterPendingReads(timeOut))
    // For a broadcast this timer only cleans up. Socket.IO's own timer reports the timeout to the caller.
    if (handlers.onTimeout === undefined) timer.unref()
    this.#pending.set(id, { ...handlers, unfinished, timer })
  }

  /** Stops waiting for all servers, as when the only client of a request has responded. */
  finish(id: string): void {
    const servers = [...(this.#pending.get(id)?.unfinished.keys() ?? [])]
    for (const server of servers) this.#markServerFinished(id, server)
  }

  /**
   * Collects the responses to a request. Calls `done` once, with an error if some servers have not finished
   * within `timeoutMs`, unless `skip` accepts each of them.
   */
  request(
    id: string,
    servers: readonly string[],
    timeoutMs: number,
    done: (error: Error | null, responses: unknown[]) => void,
    skip: (server: string) => boolean = () => false,
  ): void {
    const responses: unknown[] = []
    let settled = 0
    this.open(id, servers, timeoutMs, {
      onResponse: (response) => responses.push(response),
      onSettled: () => {
        if (++settled === servers.length) done(null, responses)
      },
      onTimeout: (unfinished) => {
        // Same message as in the Redis adapter.
        const text = `timeout reached: only ${settled} responses received out of ${servers.length}`
        done(unfinished.every(skip) ? null : new Error(text), responses)
      },
    })
  }

  /** Records responses from a server. `isLast` means that it will send no more. */
  addResponses(id: string, server: string, responses: readonly unknown[], isLast = false): void {
    const open = this.#pending.get(id)
    const from = open?.unfinished.get(server)
    if (open === undefined || from === undefined) return
    for (const response of responses) {
      from.received++
      open.onResponse(response)
      if (open.single) this.finish(id)
    }
    if (isLast || from.received === from.expected) this.#markServerFinished(id, server)
  }

  /** Records how many of a server's clients will acknowledge a broadcast. */
  expect(id: string, server: string, clients: number): void {
    const from = this.#pending.get(id)?.unfinished.get(server)
    if (from === undefined) return
    from.expected = clients
    if (from.received >= clients) this.#markServerFinished(id, server)
  }

  removeServer(server: string): void {
    // A request to a single client stays pending. The client may have been on that server, and the caller
    // must then get Socket.IO's timeout.
    for (const [id, { single }] of [...this.#pending]) if (!single) this.#markServerFinished(id, server)
  }

  #markServerFinished(id: string, server: string): void {
    const open = this.#pending.get(id)
    const from = open?.unfinished.get(server)
    if (open === undefined || from === undefined) return
    open.unfinished.delete(server)
    if (open.unfinished.size === 0) {
      this.#pending.delete(id)
      open.timer.cancel()
    }
    open.onSettled(from.received)
  }
}
