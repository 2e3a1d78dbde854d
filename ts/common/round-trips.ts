/** Allowance for jitter and queueing, because the measured round trip is a minimum. */
const JITTER_FACTOR = 1.5
/** Round trips that any exchange over TCP may need in addition: to connect, or to resend a lost segment. */
const TCP_TRIPS = 3
/** Round trips in which a new TCP connection carries a few megabytes, despite slow start. */
export const BULK_TRIPS = 8

/** What a timer waits for. */
export interface Exchange {
  /** The peer that must answer. Default: the farthest live member, for an exchange that involves several. */
  member?: string | undefined
  /** The consecutive round trips that the exchange takes without packet loss. Default 1. */
  trips?: number
}

/** Derives retry delays and response timeouts from the measured round trips (docs/protocol/README.md#timers). */
export class RoundTrips {
  readonly #measure: (member: string | undefined) => number

  /** `measure` returns the round trip to a member in milliseconds, or to the farthest without a name. */
  constructor(measure: (member: string | undefined) => number) {
    this.#measure = measure
  }

  /** The measured round trip to a member in milliseconds, without any allowance. */
  measuredMs(member: string): number {
    return this.#measure(member)
  }

  /**
   * Returns a timeout in whole milliseconds. `lanMs` is the timeout on a LAN, where it only covers the peer's
   * own work. The time on the network is added to it.
   */
  timeoutMs(lanMs: number, exchange?: Exchange): number {
    return this.delayMs(lanMs, exchange)
  }

  /** Like `timeoutMs`, for a wait that passes even if all peers answer. Tests extend only the timeouts. */
  delayMs(lanMs: number, { member, trips = 1 }: Exchange = {}): number {
    return lanMs + Math.ceil((trips + TCP_TRIPS) * JITTER_FACTOR * this.#measure(member))
  }
}

/** The round trips of a network without delay, on which every timeout has its LAN value. */
export const NO_DELAY: RoundTrips = /* @__PURE__ */ new RoundTrips(() => 0)
