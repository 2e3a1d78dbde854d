import { codeOf } from '../../common/errors.ts'
import { classifyFailure } from '../../common/peer-failure.ts'
import type { RoundTrips } from '../../common/round-trips.ts'
import { isAnything, isCount, isString, recordOf, tupleOf } from '../../common/shapes.ts'
import { after } from '../../common/timers.ts'
import { PROBE_TRIPS } from '../../members/probes.ts'
import type { Inbound } from '../../messages/inbound.ts'
import type { ClaimRequest } from '../claim/claims.ts'
import { PeerTransport } from './transport.ts'

/** The reserved namespace of both topics. */
export const ROUTED_NAMESPACE = 'claims'
/** Topic of all routed requests. `Claiming` answers them, and so also the probes. */
export const ROUTED_TOPIC = 'claim'
/** Topic on which a member asks a third member (the relay) to forward a request. */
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

export interface RequestOptions {
  timeoutMs: number
  signal?: AbortSignal | undefined
}

interface RelayedRequest {
  to: string
  request: unknown
  timeoutMs: number
}

const isRelayedRequest = recordOf<RelayedRequest>({ to: isString, request: isAnything, timeoutMs: isCount })

/** What {@link PeerRoutes} needs of its cluster. */
export interface RoutesHost {
  /** The name of this member. */
  name: string
  /** Carries the requests, in {@link ROUTED_NAMESPACE}. */
  inbound: Inbound
  roundTrips: RoundTrips
  /** The other live members; none if this member has stopped. */
  relays(): string[]
}

/**
 * Probes silent members for every feature, and keeps a working route to each: the direct link, or a relay
 * while that link is down.
 */
export class PeerRoutes {
  /** Called when a member's route is set. `relay` is undefined for the direct link. */
  onReroute: ((member: string, relay: string | undefined) => void) | undefined
  /** The payload of a probe: a request about a claim that changes nothing. */
  readonly #probeRequest: unknown
  readonly #host: RoutesHost
  readonly #transport: PeerTransport
  /** The relay for each member whose direct link is down. */
  readonly #relays = new Map<string, string>()
  /** Members whose direct link is being probed while a relay is in use. */
  readonly #rechecking = new Set<string>()

  constructor(host: RoutesHost) {
    this.#host = host
    this.#probeRequest = { ask: 'wants', key: '', id: `${host.name} /0` } satisfies ClaimRequest
    this.#transport = new PeerTransport(host.inbound, host.roundTrips)
  }

  /** Forwards the requests of other members. A relay always sends directly, so that no request can loop. */
  serve(): void {
    const { inbound } = this.#host
    inbound.respond(RELAY_TOPIC, isRelayedRequest, ({ to, request, timeoutMs }) => {
      const options = { timeoutMs: Math.min(timeoutMs, RELAY_TIMEOUT_MAX_MS) }
      // Return a failure as a value. If this responder threw, this member's health would report it as
      // failing.
      return inbound.request(to, ROUTED_TOPIC, request, isAnything, options).then(
        (answer) => [true, answer],
        (error) => [false, codeOf(error) ?? ''],
      )
    })
  }

  /** Returns the member's relay, and probes the direct link meanwhile. Undefined if the direct link is in use. */
  chooseRelay(member: string): string | undefined {
    const relay = this.#relays.get(member)
    if (relay !== undefined) this.#recheckDirectLink(member)
    return relay
  }

  /**
   * Tests whether a member is reachable, directly or through a relay. Resolves with true if it answers or is
   * gone, and with false after a timeout. Later requests use the route that answered first.
   */
  async probe(member: string): Promise<boolean> {
    const current = this.#relays.get(member)
    const result = Promise.withResolvers<boolean>()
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
        this.dropRelay(member, current)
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

  /** Returns to the direct link, if `relay` is still the route to the member. */
  dropRelay(member: string, relay: string | undefined): void {
    if (relay !== undefined && this.#relays.get(member) === relay) this.#reroute(member, undefined)
  }

  #reroute(member: string, relay: string | undefined): void {
    if (relay === undefined) this.#relays.delete(member)
    else this.#relays.set(member, relay)
    this.onReroute?.(member, relay)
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
    return this.send(member, relay, this.#probeRequest, { timeoutMs })
  }

  /** Sends a request through `relay`, or directly without one. Rejects as `cluster.request` does. */
  async send(
    to: string,
    relay: string | undefined,
    request: unknown,
    options: RequestOptions,
  ): Promise<unknown> {
    const { inbound } = this.#host
    if (relay === undefined) return this.#transport.request(to, ROUTED_TOPIC, request, isAnything, options)
    const relayed: RelayedRequest = { to, request, timeoutMs: options.timeoutMs }
    const shape = tupleOf<[unknown, unknown]>(isAnything, isAnything)
    const [isAnswered, answer] = await inbound.request(relay, RELAY_TOPIC, relayed, shape, options)
    if (isAnswered !== true) throw new Error(`${relay} could not reach ${to}: ${answer}`)
    return answer
  }
}
