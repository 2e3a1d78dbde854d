import { BoundedMap } from '../../common/bounded.ts'
import type { RoundTrips } from '../../common/round-trips.ts'
import type { Shape } from '../../common/shapes.ts'
import { performance } from '../../common/timers.ts'
import type { WaitOptions } from '../../common/wait.ts'
import { connectionless } from '../../messages/connectionless.ts'
import type { Inbound } from '../../messages/inbound.ts'

/**
 * A request whose stream stalls is repeated as a datagram after 500 ms or more, so its answer takes longer than this
 * plus one round trip. The allowance of a timeout would hide that on a distant link.
 */
const SLOW_ANSWER_MS = 400
/** How long a member gets datagrams after a slow answer. */
const DATAGRAM_PERIOD_MS = 60_000
/** Maximum members whose slow answer is remembered. */
const SLOW_MEMBERS_MAX = 1_024

/**
 * Sends requests over the direct link, and prefers datagrams for a peer that has answered slowly. A claim makes
 * five requests in a row, so one member without TCP would otherwise delay every claim by seconds.
 *
 * A wrong guess is harmless: a request that gets no answer by datagram uses the stream after all.
 */
export class PeerTransport {
  readonly #inbound: Pick<Inbound, 'request'>
  readonly #roundTrips: RoundTrips
  readonly #datagramsUntil = new BoundedMap<string, number>(SLOW_MEMBERS_MAX)

  constructor(inbound: Pick<Inbound, 'request'>, roundTrips: RoundTrips) {
    this.#inbound = inbound
    this.#roundTrips = roundTrips
  }

  /** Resolves and rejects as `Inbound.request` does. */
  async request<T>(
    member: string,
    topic: string,
    payload: unknown,
    shape: Shape<T>,
    wait: WaitOptions,
  ): Promise<T> {
    const sentAt = performance.now()
    const prefersDatagrams = sentAt < (this.#datagramsUntil.get(member) ?? 0)
    const options = prefersDatagrams ? connectionless(wait) : wait
    const answer = await this.#inbound.request(member, topic, payload, shape, options)
    const tookMs = performance.now() - sentAt
    // The first comparison saves a call of the addon for each fast answer.
    if (tookMs > SLOW_ANSWER_MS && tookMs > SLOW_ANSWER_MS + this.#roundTrips.measuredMs(member))
      this.#datagramsUntil.set(member, sentAt + DATAGRAM_PERIOD_MS)
    return answer
  }
}
