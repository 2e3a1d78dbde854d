import { attempt } from '../../common/errors.js'
import { isAnything } from '../../common/shapes.js'
import { clearInterval, performance, setInterval } from '../../common/timers.js'
import type { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'

const HEARTBEAT_TOPIC = 'alive'

/** What {@link LegacyHeartbeats} needs of its hub. */
export interface HeartbeatHost {
  /** Whether a member has neither left nor been declared dead. */
  isLive(member: string): boolean
  /** Returns a member's instance ID; undefined for an unknown member. */
  idOf(member: string): string | undefined
  /** Requests a member's announcements, and passes the response to `recordResponse`. */
  verify(member: string): void
}

/**
 * Exchanges heartbeats with members of the previous release, which ignore a server that sends none. Without such
 * members, it sends nothing.
 *
 * Their heartbeats carry `true`. Ours carry `false`, so that they do not cause further heartbeats.
 *
 * A message names its sender but not the process instance, and can be read after the sender has restarted on
 * another release. If messages disagree, the current instance's response to an announcement decides.
 */
export class LegacyHeartbeats {
  readonly #space: Namespace
  readonly #host: HeartbeatHost
  /** When each member of the previous release last sent a heartbeat or an announcement. */
  readonly #lastSeen = new Map<string, number>()
  /** The members that need no heartbeats: name to instance ID. */
  readonly #quiet = new Map<string, string>()
  #intervalMs = Number.POSITIVE_INFINITY
  #timer: NodeJS.Timeout | undefined

  constructor(space: Namespace, host: HeartbeatHost) {
    this.#space = space
    this.#host = host
  }

  /** Receives heartbeats. The returned function stops that, and the sending. */
  listen(inbound: Inbound): () => void {
    const unsubscribe = inbound.subscribe(HEARTBEAT_TOPIC, isAnything, (isLegacy, { from }) =>
      this.record(from, !isLegacy),
    )
    return () => {
      unsubscribe()
      this.#lastSeen.clear()
      this.#quiet.clear()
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

  /** Records a heartbeat or an announcement. Only those of the previous release are not quiet. */
  record(member: string, isQuiet: boolean): void {
    // Messages can arrive after their sender is gone, and nothing would remove it again.
    if (!this.#host.isLive(member)) return
    const id = this.#host.idOf(member)
    if (isQuiet) {
      this.forget(member)
      if (id !== undefined) this.#quiet.set(member, id)
    } else if (id !== undefined && this.#quiet.get(member) === id) this.#host.verify(member)
    else {
      this.#lastSeen.set(member, performance.now())
      this.#start()
    }
  }

  /** Like `record`, for a response that is known to come from the member's current instance. */
  recordResponse(member: string, isQuiet: boolean): void {
    this.#quiet.delete(member)
    this.record(member, isQuiet)
  }

  forget(member: string): void {
    this.#quiet.delete(member)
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
