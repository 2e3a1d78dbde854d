import { performance } from './timers.ts'

/** Each feature that can give up on a peer, and the weaker result with which it then continues. */
export const FALLBACK_EFFECTS = {
  cache: 'the cache loads values again, or drops them',
  claims: 'claims are decided or stored without some members',
  events: 'resuming clients can miss events',
  hocuspocus: 'documents are loaded without unsaved changes, or saved without their lock',
  initialSync: 'integrations serve requests from an incomplete state',
  next: 'revalidations can miss the pages of instances whose clocks are ahead',
  presence: 'presence is ready without the lists of some servers',
  rateLimit: 'rate limits are counted per server, so clients can exceed them',
  replication: 'writes of integrations complete before other servers have them',
  resumableStream: 'a resumable stream can start on two servers',
  sessions: 'logins and logouts complete before all servers have them',
  socketIo: 'Socket.IO continues without some servers',
} as const

/** A feature that can give up on a peer. */
export type FallbackFeature = keyof typeof FALLBACK_EFFECTS

/** Fallbacks within this time count as one episode, because one stall affects many concurrent calls. */
const EPISODE_MS = 6_000
/**
 * Fallbacks persist if this many episodes began within `WINDOW_MS`. That takes longer than the detection of a
 * lost host.
 */
const PERSISTENT_EPISODES = 3
const WINDOW_MS = 60_000

/** The fallbacks of one feature. */
export interface FeatureFallbacks {
  readonly feature: FallbackFeature
  /** How many there were since the member started. */
  count: number
  /** The peer on which the feature last gave up, if it is known. */
  member: string | undefined
  /** When the latest episodes began, newest first. */
  episodes: number[]
}

/** Counts how often features give up on a peer and continue with a weaker result, for metrics and health. */
export class Fallbacks {
  readonly #byFeature = new Map<FallbackFeature, FeatureFallbacks>()

  record(feature: FallbackFeature, member?: string, now: number = performance.now()): void {
    const found = this.#byFeature.getOrInsertComputed(feature, () => ({
      feature,
      count: 0,
      member,
      episodes: [],
    }))
    found.count++
    found.member = member
    const [latest = Number.NEGATIVE_INFINITY] = found.episodes
    if (now - latest >= EPISODE_MS) found.episodes = [now, ...found.episodes].slice(0, PERSISTENT_EPISODES)
  }

  /** The count of every feature. It includes zeros, so that Prometheus alerts see the first increase. */
  counts(): Record<string, number> {
    const features = Object.keys(FALLBACK_EFFECTS) as FallbackFeature[]
    return Object.fromEntries(features.map((feature) => [feature, this.#byFeature.get(feature)?.count ?? 0]))
  }

  /** The features that keep falling back. */
  persistent(now: number = performance.now()): FeatureFallbacks[] {
    return [...this.#byFeature.values()].filter(
      ({ episodes }) => episodes.filter((at) => now - at < WINDOW_MS).length === PERSISTENT_EPISODES,
    )
  }
}
