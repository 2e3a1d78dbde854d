import type { Walk } from './model.ts'
import { Session } from './session.ts'
import type { Packet, PacketEvent } from './wiretap.ts'

/** Maximum sessions that are followed. The oldest is forgotten first. */
const SESSIONS_MAX = 64
/** A member waits at least this long between two sessions, so a `list` after such a pause starts a new one. */
const SESSION_GAP_MS = 1_000

/** Assigns the packets of anti-entropy to their sessions, and picks the one that the page shows. */
export class WalkTracker {
  /** The newest comes first. */
  readonly #sessions: Session[] = []
  /** The sessions that can be shown, in the order in which they sent their first key. */
  #candidates: Session[] = []
  #awaitsNext = true

  /** The first session that sent a key, since the last call of `awaitNext` that was followed by one. */
  get view(): Walk | null {
    // The only key of a session can turn out to be outdated.
    const shown = this.#candidates.find(({ view }) => view.keys.length > 0) ?? this.#candidates[0]
    return shown?.view ?? null
  }

  /** Lets the next session that sends a key replace the one that is shown. */
  awaitNext(): void {
    this.#awaitsNext = true
  }

  forget(): void {
    this.#candidates = []
    this.awaitNext()
  }

  /** Notes when the members of the shown session first have equal roots. A stopped member has no root. */
  sampleRoots(rootOf: (member: string) => string | undefined): void {
    const { view } = this
    if (view === null || view.equalRoot !== undefined) return
    const root = rootOf(view.requester)
    if (root !== undefined && root === rootOf(view.responder)) view.equalRoot = root
  }

  observe({ type, packet }: PacketEvent): void {
    if (!packet.isRepair) return
    if (type === 'due') {
      for (const session of this.#sessions) session.land(packet)
      return
    }
    const session = this.#sessionOf(packet)
    if (session === undefined) return
    session.add(packet)
    this.#considerShowing(session)
  }

  #considerShowing(session: Session): void {
    if (session.view.keys.length === 0 || this.#candidates.includes(session)) return
    if (this.#awaitsNext) this.#candidates = []
    this.#awaitsNext = false
    if (this.#candidates.length < SESSIONS_MAX) this.#candidates.push(session)
  }

  /** The session that a packet belongs to. A request that continues no session starts one. */
  #sessionOf(packet: Packet): Session | undefined {
    const { from, to, messages } = packet
    const ofSender = this.#startedBy(from, to)
    const ofReceiver = this.#startedBy(to, from)
    const { kind, seq, salt } = messages.find((message) => message.seq !== undefined) ?? {}
    if (seq === undefined) {
      const newestFirst = [...ofSender, ...ofReceiver].sort((a, b) => b.view.id - a.view.id)
      return newestFirst.find((session) => session.expects(packet))
    }
    if (kind === 'diff') return ofReceiver.find((session) => session.hasRequest(seq))
    const [latest] = ofSender
    const continues =
      kind === 'walk' ? latest?.salt === salt : latest !== undefined && listsIn(latest, packet)
    return continues ? latest : this.#start(packet, salt)
  }

  #startedBy(requester: string, responder: string): Session[] {
    return this.#sessions.filter(({ view }) => view.requester === requester && view.responder === responder)
  }

  #start(packet: Packet, salt: number | undefined): Session {
    const session = new Session(packet, salt)
    this.#sessions.unshift(session)
    if (this.#sessions.length > SESSIONS_MAX) this.#sessions.pop()
    return session
  }
}

/** Whether a `list` belongs to this session: it follows a walk, or the session's previous packet. */
function listsIn(session: Session, { sentAt, dueAt }: Packet): boolean {
  return session.salt !== undefined || sentAt - session.lastSentAt < SESSION_GAP_MS + dueAt - sentAt
}
