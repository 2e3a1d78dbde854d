import type { Role, Settings, Way } from './model.ts'
import type { Packet } from './wiretap.ts'

const pair = (holder: string, peer: string): string => `${holder} ${peer}`

/**
 * Tells what each packet does for one write. A copy looks the same on the network whether it was pushed or
 * pulled, so this follows each exchange back to the member that started it.
 */
export class RoleClassifier {
  readonly #id: number
  readonly #settings: Pick<Settings, 'style' | 'flush'>
  /** The pairs in which the holder of the write has received a poll that it has not answered. */
  readonly #polled = new Set<string>()
  /** The request that the holder has received in each pair, and has not answered. */
  readonly #requests = new Map<string, Packet>()
  /** How the latest exchange in which the holder announced the write began. */
  readonly #announced = new Map<string, Way>()
  /** The datagrams of the relay tree that carried or announced the write, by pair and number. */
  readonly #relayed = new Set<string>()

  /** `id` identifies the write in messages. */
  constructor(id: number, settings: Pick<Settings, 'style' | 'flush'>) {
    this.#id = id
    this.#settings = settings
  }

  /** Takes a packet when it is sent. Returns undefined if it neither concerns the write nor looks for writes. */
  classify(packet: Packet): Role | undefined {
    const { from, to, messages } = packet
    if (this.#names(packet, 'record') || this.#names(packet, 'batch')) {
      this.#expectAck(packet)
      const request = this.#requests.get(pair(from, to))
      this.#requests.delete(pair(from, to))
      if (request === undefined) return this.#wayOf(packet)
      return request.isRepair ? 'repaired' : (this.#announced.get(pair(from, to)) ?? 'pushed')
    }
    if (this.#names(packet, 'want')) return 'request'
    if (this.#names(packet, 'ihave')) {
      this.#expectAck(packet)
      this.#announced.set(pair(from, to), this.#wayOf(packet))
      return 'summary'
    }
    const acknowledged = relayNumbers(packet, 'relay_ack').map((number) => `${pair(to, from)} ${number}`)
    if (this.#names(packet, 'seen') || acknowledged.some((relay) => this.#relayed.has(relay))) return 'ack'
    if (messages.some(({ seq }) => seq !== undefined)) return 'compare'
    return hasPoll(packet) ? 'poll' : undefined
  }

  /** Whether a packet carries or names any other record. The tap has no ID for the record of a member. */
  hasOtherRecords({ messages }: Packet): boolean {
    return messages.some(({ kind, ids }) => ids?.some((id) => id !== this.#id) ?? kind === 'record')
  }

  /** Takes a packet that has arrived at a member that has the write. */
  noteArrival(packet: Packet): void {
    const { from, to } = packet
    if (this.#names(packet, 'want')) this.#requests.set(pair(to, from), packet)
    if (hasPoll(packet) && !this.#names(packet, 'ihave')) this.#polled.add(pair(to, from))
  }

  /** How the exchange began in which a member offers the write without having been asked for it by ID. */
  #wayOf(packet: Packet): Way {
    // Where the style leaves no choice, it decides: a busy member handles polls later than they are due.
    const { style, flush } = this.#settings
    if (style === 'pull') return 'pulled'
    if (style === 'push-pull' && !flush && this.#names(packet, 'record')) return 'pulled'
    // A packet with a poll of its own starts a new exchange.
    const wasPolled = this.#polled.delete(pair(packet.from, packet.to))
    return wasPolled && !hasPoll(packet) ? 'pulled' : 'pushed'
  }

  #expectAck(packet: Packet): void {
    for (const number of relayNumbers(packet, 'relay'))
      this.#relayed.add(`${pair(packet.from, packet.to)} ${number}`)
  }

  #names({ messages }: Packet, kind: string): boolean {
    return messages.some((message) => message.kind === kind && message.ids?.includes(this.#id))
  }
}

const hasPoll = ({ messages }: Packet): boolean => messages.some(({ kind }) => kind === 'rumor_poll')

const relayNumbers = ({ messages }: Packet, kind: string): number[] =>
  messages.flatMap((message) => (message.kind === kind ? (message.relayNumbers ?? []) : []))
