import { classifyFailure, type PeerFailure } from '../../common/peer-failure.ts'
import type { Shape } from '../../common/shapes.ts'
import type { Inbound } from '../../messages/inbound.ts'
import type { PeerRoutes, RequestOptions } from '../peer-routes/index.ts'

/**
 * Errors that do not count against a relay, because a request that is too large or whose timeout is short
 * fails on every route.
 */
const CALLER_ERRORS: readonly PeerFailure[] = ['too-large', 'timeout']

/**
 * Sends requests about claims. While the direct link to a member is down, a third member relays them (`C8`).
 * Otherwise the two ends of a failed link would exclude each other, and disagree with all other members about
 * who owns each key.
 */
export class ClaimRequests {
  readonly #routes: PeerRoutes
  readonly #inbound: Inbound
  /** Requests in flight. Those on a route that turns out to be down are rejected. */
  readonly #inFlight = new Set<{ member: string; relay: string | undefined; reject(error: Error): void }>()

  constructor(routes: PeerRoutes, inbound: Inbound) {
    this.#routes = routes
    this.#inbound = inbound
    routes.onReroute = (member, relay) => this.#rejectOnOtherRoutes(member, relay)
  }

  /**
   * Sends a request directly or through the member's relay. Rejects as `cluster.request` does, and also if
   * that route turns out to be down.
   */
  async send<T>(member: string, request: unknown, shape: Shape<T>, options: RequestOptions): Promise<T> {
    const relay = this.#routes.chooseRelay(member)
    const { promise, reject } = Promise.withResolvers<never>()
    const entry = { member, relay, reject }
    this.#inFlight.add(entry)
    try {
      const answer = await Promise.race([this.#routes.send(member, relay, request, options), promise])
      if (!shape(answer)) throw this.#inbound.drop()
      return answer
    } catch (error) {
      // Stop using the relay, unless the request was aborted, was too large or timed out. Probes detect a
      // relay that does not answer at all.
      const isCallersFault = options.signal?.aborted || CALLER_ERRORS.includes(classifyFailure(error))
      if (!isCallersFault) this.#routes.dropRelay(member, relay)
      throw error
    } finally {
      this.#inFlight.delete(entry)
    }
  }

  /** The callers start new attempts. Resending a request would make the key's owner decide the same attempt twice. */
  #rejectOnOtherRoutes(member: string, relay: string | undefined): void {
    for (const entry of this.#inFlight) {
      if (entry.member === member && entry.relay !== relay) entry.reject(new Error(`no route to ${member}`))
    }
  }
}
