import { attempt } from '../../common/errors.js'
import { isAnything } from '../../common/shapes.js'
import { clearInterval, performance, setInterval } from '../../common/timers.js'
import type { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'

const HEARTBEAT_TOPIC = 'alive'

/**
 * Exchanges heartbeats with members of the previous release, which ignore a server that sends none. Without such
 * members, it sends nothing.
 *
 * Their heartbeats carry `true`. Ours carry `false`, so that they do not cause further heartbeats.
 */
export class LegacyHeartbeats {
  readonly #space: Namespace
  readonly #isLive: (member: string) => boolean
  /** When each member of the previous release last sent a heartbeat or an announcement. */
  readonly #lastSeen = new Map<string, number>()
  #intervalMs = Number.POSITIVE_INFINITY
  #timer: NodeJS.Timeout | undefined

  constructor(space: Namespace, isLive: (member: string) => boolean) {
    this.#space = space
    this.#isLive = isLive
  }

  /** Receives heartbeats. The returned function stops that, and the sending. */
  listen(inbound: Inbound): () => void {
    const unsubscribe = inbound.subscribe(HEARTBEAT_TOPIC, isAnything, (isLegacy, { from }) => {
      if (isLegacy) this.recordSeen(from)
    })
    return () => {
      unsubscribe()
      this.#lastSeen.clear()
      this.#intervalMs = Number.POSITIVE_INFINITY
      this.#stop()
    }
  }

  /** All adapters share one heartbeat, which uses the shortest of their intervals. */
  limitInterval(ms: number): void {
    if (ms >= this.#intervalMs) return
    this.#intervalMs = ms
    this.#stop()
    this.#start()
  }

  /** Records a message from a member of the previous release. */
  recordSeen(member: string): void {
    // Messages can arrive after their sender is gone, and nothing would remove it again.
    if (!this.#isLive(member)) return
    this.#lastSeen.set(member, performance.now())
    this.#start()
  }

  forget(member: string): void {
    if (this.#lastSeen.delete(member) && this.#lastSeen.size === 0) this.#stop()
  }

  /** Milliseconds since a member's last heartbeat; undefined unless it runs the previous release. */
  ageMs(member: string): number | undefined {
    const at = this.#lastSeen.get(member)
    return at === undefined ? undefined : performance.now() - at
  }

  #start(): void {
    if (this.#timer !== undefined || this.#lastSeen.size === 0 || !Number.isFinite(this.#intervalMs)) return
    const send = (): unknown => attempt(() => this.#space.broadcast(HEARTBEAT_TOPIC, false))
    this.#timer = setInterval(send, this.#intervalMs).unref()
    send()
  }

  #stop(): void {
    clearInterval(this.#timer)
    this.#timer = undefined
  }
}
