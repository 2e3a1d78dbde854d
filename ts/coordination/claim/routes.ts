import { codeOf } from '../../common/errors.js'
import { classifyFailure, type PeerFailure } from '../../common/peer-failure.js'
import { deferred } from '../../common/promises.js'
import type { RoundTrips } from '../../common/round-trips.js'
import { isAnything, isCount, isString, recordOf, type Shape, tupleOf } from '../../common/shapes.js'
import { after } from '../../common/timers.js'
import { PROBE_TRIPS } from '../../members/probes.js'
import type { Inbound } from '../../messages/inbound.js'
import { ClaimTransport } from './transport.js'

/** Topic of the requests that members send each other about claims. */
export const CLAIM_TOPIC = 'claim'
/** Topic on which a member asks a third member (the relay) to forward a request about a claim. */
const RELAY_TOPIC = 'claim-relay'
/**
 * Timeout of one probe, which tests whether a member is reachable. A pending probe keeps the process alive.
 */
const PROBE_TIMEOUT_MS = 5_000
/** How long a probe waits on the current route before it also tries the direct link and other relays. */
const REROUTE_DELAY_MS = 1_000
/** How many random members a probe tries as relays when the current route does not answer. */
const RELAYS_PER_PROBE = 3
/** Maximum time for which a relay waits for an answer. */
const RELAY_TIMEOUT_MAX_MS = 20_000
/**
 * Errors that do not count against a relay, because a request that is too large or whose timeout is short
 * fails on every route.
 */
const CALLER_ERRORS: readonly PeerFailure[] = ['too-large', 'timeout']

interface RequestOptions {
  timeoutMs: number
  signal?: AbortSignal | undefined
}

interface RelayedRequest {
  to: string
  request: unknown
  timeoutMs: number
}

const isRelayedRequest = recordOf<RelayedRequest>({ to: isString, request: isAnything, timeoutMs: isCount })

/** What {@link ClaimRoutes} needs of its cluster. */
export interface RoutesHost {
  inbound: Inbound
  roundTrips: RoundTrips
  /** The payload of a probe: a claim request that changes nothing. */
  probe: unknown
  /** The other live members; none if this member has stopped. */
  relays(): string[]
}

/**
 * Sends requests about claims. While the direct link to a member is down, a third member relays them (`C8`).
 * Otherwise the two ends of a failed link would exclude each other, and disagree with all other members about
 * who owns each key.
 */
export class ClaimRoutes {
  readonly #host: RoutesHost
  readonly #transport: ClaimTransport
  /** The relay for each member whose direct link is down. */
  readonly #relays = new Map<string, string>()
  /** Members whose direct link is being probed while a relay is in use. */
  readonly #rechecking = new Set<string>()
  /** Requests in flight. Those on a route that turns out to be down are rejected. */
  readonly #inFlight = new Set<{ member: string; relay: string | undefined; reject(error: Error): void }>()

  constructor(host: RoutesHost) {
    this.#host = host
    this.#transport = new ClaimTransport(host.inbound, host.roundTrips)
  }

  /** Forwards the requests of other members. A relay always sends directly, so that no request can loop. */
  serve(): void {
    const { inbound } = this.#host
    inbound.respond(RELAY_TOPIC, isRelayedRequest, ({ to, request, timeoutMs }) => {
      const options = { timeoutMs: Math.min(timeoutMs, RELAY_TIMEOUT_MAX_MS) }
      // Return a failure as a value. If this responder threw, this member's health would report it as
      // failing.
      return inbound.request(to, CLAIM_TOPIC, request, isAnything, options).then(
        (answer) => [true, answer],
        (error) => [false, codeOf(error) ?? ''],
      )
    })
  }

  /**
   * Sends a request directly or through the member's relay. Rejects as `cluster.request` does, and also if
   * that route turns out to be down.
   */
  async request<T>(member: string, request: unknown, shape: Shape<T>, options: RequestOptions): Promise<T> {
    const relay = this.#relays.get(member)
    if (relay !== undefined) this.#recheckDirectLink(member)
    const { promise, reject } = deferred<never>()
    const entry = { member, relay, reject }
    this.#inFlight.add(entry)
    try {
      const answer = await Promise.race([this.#send(member, relay, request, options), promise])
      if (!shape(answer)) throw this.#host.inbound.drop()
      return answer
    } catch (error) {
      // Stop using the relay, unless the request was aborted, was too large or timed out. Probes detect a
      // relay that does not answer at all.
      const isCallersFault = options.signal?.aborted || CALLER_ERRORS.includes(classifyFailure(error))
      if (!isCallersFault) this.#dropRelay(member, relay)
      throw error
    } finally {
      this.#inFlight.delete(entry)
    }
  }

  /**
   * Tests whether a member is reachable, directly or through a relay. Resolves with true if it answers or is
   * gone, and with false after a timeout. Later requests use the route that answered first.
   */
  async probe(member: string): Promise<boolean> {
    const current = this.#relays.get(member)
    const result = deferred<boolean>()
    let isSettled = false
    const settle = (isReachable: boolean): void => {
      isSettled = true
      result.resolve(isReachable)
    }
    const tryRoute = async (relay: string | undefined): Promise<void> => {
      await this.#probeVia(member, relay)
      if (!isSettled) this.#reroute(member, relay)
      settle(true)
    }
    const timer = after(this.#host.roundTrips.delayMs(REROUTE_DELAY_MS, { member }), () => {
      for (const relay of [undefined, ...this.#pickRandomRelays(member)]) {
        if (relay !== current) tryRoute(relay).catch(() => {})
      }
    }).unref()
    this.#probeVia(member, current).then(
      () => settle(true),
      (error) => {
        this.#dropRelay(member, current)
        settle(current === undefined && classifyFailure(error) !== 'timeout')
      },
    )
    return result.promise.finally(timer.cancel)
  }

  /** Like `probe`, but only over the direct link. */
  probeDirectly(member: string): Promise<boolean> {
    return this.#probeVia(member, undefined).then(
      () => true,
      (error) => classifyFailure(error) !== 'timeout',
    )
  }

  /**
   * Picks members to try as relays. They are random, so that repeated probes get past members that cannot
   * forward.
   */
  #pickRandomRelays(member: string): string[] {
    const left = this.#host.relays().filter((relay) => relay !== member)
    const pick = (): string[] => left.splice(Math.floor(Math.random() * left.length), 1)
    return Array.from({ length: RELAYS_PER_PROBE }, pick).flat()
  }

  #dropRelay(member: string, relay: string | undefined): void {
    if (relay !== undefined && this.#relays.get(member) === relay) this.#reroute(member, undefined)
  }

  #reroute(member: string, relay: string | undefined): void {
    if (relay === undefined) this.#relays.delete(member)
    else this.#relays.set(member, relay)
    // Reject the requests on the old route, so that their callers start new attempts. Resending a request
    // would make the key's owner decide the same attempt twice.
    for (const entry of this.#inFlight) {
      if (entry.member === member && entry.relay !== relay) entry.reject(new Error(`no route to ${member}`))
    }
  }

  /** Stops using the relay once the direct link works again, or the member is gone. */
  #recheckDirectLink(member: string): void {
    if (this.#rechecking.has(member)) return
    this.#rechecking.add(member)
    void this.probeDirectly(member).then((isOver) => {
      this.#rechecking.delete(member)
      if (isOver) this.#reroute(member, undefined)
    })
  }

  #probeVia(member: string, relay: string | undefined): Promise<unknown> {
    const timeoutMs = this.#host.roundTrips.timeoutMs(PROBE_TIMEOUT_MS, { trips: PROBE_TRIPS })
    return this.#send(member, relay, this.#host.probe, { timeoutMs })
  }

  async #send(
    to: string,
    relay: string | undefined,
    request: unknown,
    options: RequestOptions,
  ): Promise<unknown> {
    const { inbound } = this.#host
    if (relay === undefined) return this.#transport.request(to, CLAIM_TOPIC, request, isAnything, options)
    const relayed: RelayedRequest = { to, request, timeoutMs: options.timeoutMs }
    const shape = tupleOf<[unknown, unknown]>(isAnything, isAnything)
    const [isAnswered, answer] = await inbound.request(relay, RELAY_TOPIC, relayed, shape, options)
    if (isAnswered !== true) throw new Error(`${relay} could not reach ${to}: ${answer}`)
    return answer
  }
}
