import { randomUUID } from 'node:crypto'
import { MessageType } from 'socket.io-adapter'
import { clearInterval, performance, setInterval } from '../../common/timers.ts'
import { PendingRequests, type ResponseHandlers } from './answers.ts'
import type { Hub } from './hub.ts'
import type { HubAdapter } from './registry.ts'
import type { RemoteServers } from './servers.ts'
import type { AddressedResponse } from './wire.ts'

/** Interval between checks for unresponsive servers, while requests are pending. */
const SERVER_CHECK_INTERVAL_MS = 1_000

/** Sends a request under its ID. */
type Send = (requestId: string) => void

/** Makes the requests of one adapter to the other servers, and stops waiting for those that hang or are gone. */
export class ServerRequests {
  readonly pending: PendingRequests = new PendingRequests()
  readonly #adapter: HubAdapter
  readonly #servers: RemoteServers
  readonly #heartbeatTimeoutMs: number
  /** Servers are known only after the cluster has started. */
  readonly #hub: () => Hub
  #checkTimer: NodeJS.Timeout | undefined

  constructor(adapter: HubAdapter, servers: RemoteServers, hub: () => Hub, heartbeatTimeoutMs: number) {
    this.#adapter = adapter
    this.#servers = servers
    this.#hub = hub
    this.#heartbeatTimeoutMs = heartbeatTimeoutMs
  }

  /**
   * Lists the servers that respond, and makes pending requests stop waiting for the other servers.
   * Silent servers are not forgotten, because they may resume.
   */
  liveServers(): string[] {
    const since = performance.now() - this.#heartbeatTimeoutMs
    const live: string[] = []
    for (const [uid, { at, from, takes }] of this.#servers.running) {
      if (takes === 'none') continue
      const { members } = this.#hub()
      if (at >= since || members.unresponsiveMs(from) < this.#heartbeatTimeoutMs) live.push(uid)
      else {
        this.pending.removeServer(uid)
        members.recordFallback(from)
      }
    }
    return live
  }

  /**
   * Collects the responses of all live servers. With `skipsSilent`, the timeout is no error if the missing servers
   * are known to be silent.
   */
  collect(
    { timeoutMs, skipsSilent = false }: { timeoutMs: number; skipsSilent?: boolean },
    send: Send,
    done: (error: Error | null, responses: unknown[]) => void,
  ): void {
    const servers = this.liveServers()
    if (servers.length === 0) {
      done(null, [])
      return
    }
    const requestId = randomUUID()
    this.pending.request(requestId, servers, timeoutMs, done, (uid) => skipsSilent && this.#skipSilent(uid))
    this.#startChecks()
    send(requestId)
  }

  /** Collects the acknowledgements of a broadcast from the clients of other servers. */
  collectAcks(requestId: string, timeoutMs: number, send: () => void, handlers: ResponseHandlers): void {
    const servers = this.liveServers()
    if (servers.length === 0) return
    this.pending.open(requestId, servers, timeoutMs, handlers)
    this.#startChecks()
    send()
  }

  handleResponse({ response, more = false }: AddressedResponse): void {
    const { uid, type, data } = response
    if (type === MessageType.FETCH_SOCKETS_RESPONSE) {
      this.pending.addResponses(data.requestId, uid, data.sockets, !more)
    } else if (type === MessageType.BROADCAST_CLIENT_COUNT) {
      this.pending.expect(data.requestId, uid, data.clientCount)
    } else {
      const isLast = type === MessageType.SERVER_SIDE_EMIT_RESPONSE
      this.pending.addResponses(data.requestId, uid, [data.packet], isLast)
    }
  }

  #skipSilent(uid: string): boolean {
    const member = this.#servers.running.get(uid)?.from
    const { members } = this.#hub()
    if (member === undefined || !members.isKnownSilent(member)) return false
    members.recordFallback(member)
    return true
  }

  /** Checks for unresponsive servers until no request is pending. */
  #startChecks(): void {
    this.#checkTimer ??= setInterval(() => {
      if (this.#hub().members.isStopped) this.#servers.clear()
      this.liveServers()
      for (const uid of this.pending.awaitedServers()) void this.#checkAwaitedServer(uid)
      if (this.pending.size > 0) return
      clearInterval(this.#checkTimer)
      this.#checkTimer = undefined
    }, SERVER_CHECK_INTERVAL_MS).unref()
  }

  /** Probes a server that owes a response, and removes it if this member has missed that it closed. */
  async #checkAwaitedServer(uid: string): Promise<void> {
    const server = this.#servers.running.get(uid)
    if (server === undefined) return
    const { from, at, isConfirmed } = server
    this.#hub().members.probe(from)
    const isDoubtful = !isConfirmed || performance.now() - at >= this.#heartbeatTimeoutMs
    if (server.isVerifying || !isDoubtful) return
    server.isVerifying = true
    const isGone = await this.#hub().announcer.deniesServer(from, uid, this.#adapter)
    server.isVerifying = false
    if (isGone && server.at === at) this.#servers.remove(uid)
  }
}
