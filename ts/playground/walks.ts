import type { Walk } from './model.js'
import { Session } from './session.js'
import type { Packet, PacketEvent } from './wiretap.js'

/** Maximum sessions that are followed. The oldest is forgotten first. */
const SESSIONS_MAX = 64
/** A member waits at least this long between two sessions, so a `list` after such a pause starts a new one. */
const SESSION_GAP_MS = 1_000

/** Assigns the packets of anti-entropy to their sessions, and picks the one that the page shows. */
export class WalkTracker {
  /** The newest comes first. */
  readonly #sessions: Session[] = []
  #shown: Session | undefined
  #awaitsNext = true

  /** The first session that sent a key, since the last call of `awaitNext` that was followed by one. */
  get view(): Walk | null {
    return this.#shown?.view ?? null
  }

  /** Lets the next session that sends a key replace the one that is shown. */
  awaitNext(): void {
    this.#awaitsNext = true
  }

  forget(): void {
    this.#shown = undefined
    this.awaitNext()
  }

  observe({ type, packet }: PacketEvent): void {
    if (!packet.isRepair) return
    if (type === 'due') {
      for (const session of this.#sessions) session.land(packet)
      return
    }
    const session = this.#sessionOf(packet)
    session?.add(packet)
    // The only key of the shown session can turn out to be outdated.
    const isReplaceable = this.#awaitsNext || this.#shown?.view.keys.length === 0
    if (!isReplaceable || session === this.#shown || !session?.view.keys.length) return
    this.#shown = session
    this.#awaitsNext = false
  }

  #sessionOf(packet: Packet): Session | undefined {
    const { from, to, messages } = packet
    const startedBy = (requester: string, responder: string): Session[] =>
      this.#sessions.filter(({ view }) => view.requester === requester && view.responder === responder)
    for (const { kind, seq, salt } of messages) {
      if (seq === undefined) continue
      if (kind === 'diff') return startedBy(to, from).find((session) => session.hasRequest(seq))
      const [latest] = startedBy(from, to)
      const continues =
        kind === 'walk' ? latest?.salt === salt : latest !== undefined && listsIn(latest, packet)
      return continues ? latest : this.#start(packet, salt)
    }
    return [...startedBy(from, to), ...startedBy(to, from)].find((session) => session.expects(packet))
  }

  #start(packet: Packet, salt: number | undefined): Session {
    const session = new Session(packet, salt)
    if (this.#sessions.unshift(session) > SESSIONS_MAX) this.#sessions.pop()
    return session
  }
}

/** Whether a `list` belongs to this session: it follows a walk, or the session's previous packet. */
function listsIn(session: Session, { sentAt, dueAt }: Packet): boolean {
  return session.salt !== undefined || sentAt - session.lastSentAt < SESSION_GAP_MS + dueAt - sentAt
}
