import { RoundTrips } from '../../ts/common/round-trips.ts'
import { seeded } from '../support/seeded.ts'

const ROUND_TRIP_MAX_MS = 600
const REGION_COUNT = 3
/** A message takes up to this fraction longer than the distance requires. */
const JITTER = 0.1
const LOSS = 0.01
/** TCP resends a lost segment after a round trip plus this time. */
const RETRANSMIT_MS = 200

/**
 * Places the members of a simulation in three regions, with round trips of 0 to 600 ms between them. It has
 * its own random numbers, so that it does not change the history of a seed on a LAN.
 */
export class Regions {
  /** The longest round trip between two regions. */
  readonly farthestMs: number
  readonly #random: () => number
  /** The position of each region on a line. The round trip between two regions is their distance. */
  readonly #positions: number[]
  readonly #positionOf = new Map<string, number>()

  /** Without a seed, all members share a LAN. Odd seeds have the longest round trip. */
  constructor(seed?: number) {
    this.#random = seeded(~(seed ?? 0))
    this.farthestMs = seed === undefined ? 0 : ROUND_TRIP_MAX_MS * (seed % 2 === 1 ? 1 : this.#random())
    this.#positions = [0, this.farthestMs, this.farthestMs * this.#random()]
  }

  #position(member: string): number {
    if (!this.#positionOf.has(member))
      this.#positionOf.set(member, this.#positions[this.#positionOf.size % REGION_COUNT] as number)
    return this.#positionOf.get(member) as number
  }

  roundTripMs(a: string, b: string): number {
    return Math.abs(this.#position(a) - this.#position(b))
  }

  /** The time that one message spends between the regions of two members, with jitter and packet loss. */
  delayMs(from: string, to: string): number {
    const roundTripMs = this.roundTripMs(from, to)
    if (roundTripMs === 0) return 0
    const resendMs = this.#random() < LOSS ? roundTripMs + RETRANSMIT_MS : 0
    return (roundTripMs / 2) * (1 + JITTER * this.#random()) + resendMs
  }

  /** The round trips as the addon of a member measures them. `peers` lists the members that it sees. */
  measuredBy(member: string, peers: () => Iterable<string>): RoundTrips {
    return new RoundTrips((peer) =>
      Math.max(0, ...Array.from(peer === undefined ? peers() : [peer], (to) => this.roundTripMs(member, to))),
    )
  }
}

/** The networks on which the histories run: the end of a test's title, and the regions for a seed. */
export const NETWORKS: readonly [string, (seed: number) => Regions][] = [
  ['', () => new Regions()],
  [', in three regions', (seed) => new Regions(seed)],
]
