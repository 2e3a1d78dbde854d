import type { LogLevel } from '../common/log.ts'
import type { Liveness, Member } from '../common/member.ts'

/** What this member exchanged when a network partition healed. */
export interface PartitionHealed {
  /** Names of the members that are reachable again. */
  members: string[]
  /** Number of missed entries that arrived, from the other side or through a member of this side. */
  keysReceived: number
  /** Number of entries that this member sent in repairs, excluding those that it forwarded by gossip. */
  keysSent: number
  /** Bytes sent and received to compare and repair the replicas. */
  bytes: number
  /** Milliseconds from the first contact until the missed writes had arrived, or had stopped arriving. */
  durationMs: number
}

/** A change of the state whose value is not decoded yet. */
export interface RawChange {
  /** The sequence number of this change on the local replica. */
  number: number
  type: 'set' | 'delete' | 'expire'
  key: string
  bytes: Buffer
  version: string
  origin: string | null
}

/** A message of another member, not decoded yet. */
export interface RawMessage {
  from: string
  topic: string
  bytes: Buffer
}

/** An answer to a query, not decoded yet. `ts/messages/replies.ts` interprets `status`. */
export interface RawAnswer {
  from: string
  status: number
  bytes: Buffer
}

/** A health problem that the addon has detected. Missing text fields are empty. */
export interface Finding {
  code: string
  /** Whether the problem is this member's own, and therefore makes it unhealthy. */
  own: boolean
  member: string
  address: string
  detail: string
  /** Tells cases of one code apart. Unlike `detail` and `facts`, it is not shown to users. */
  reason?: 'beyond-loopback' | 'name-reused' | undefined
  facts: Record<string, number>
  /** The shell command of the remedy, if it depends on names that only a probe knows. */
  command?: string | undefined
}

const LIVENESS_BY_CODE: readonly Liveness[] = ['alive', 'alive', 'suspect', 'dead', 'left']
const LOG_LEVELS: readonly LogLevel[] = ['debug', 'info', 'warn']
const CHANGE_TYPES: readonly RawChange['type'][] = ['set', 'delete', 'expire']

/**
 * Reads the little-endian u32 at offset `at`. It avoids `readUInt32LE`, whose argument validation is slow
 * until V8 has optimised the caller.
 */
export function readCount(buffer: Buffer, at: number): number {
  const low = (buffer[at] ?? 0) | ((buffer[at + 1] ?? 0) << 8) | ((buffer[at + 2] ?? 0) << 16)
  return low + (buffer[at + 3] ?? 0) * 0x100_0000
}

/** Reads little-endian fields in sequence. Strings and byte strings have a u32 length prefix. */
export class Reader {
  readonly #buffer: Buffer
  at: number

  constructor(buffer: Buffer, at = 0) {
    this.#buffer = buffer
    this.at = at
  }

  byte(): number {
    return this.#buffer[this.at++] ?? 0
  }

  count(): number {
    const value = readCount(this.#buffer, this.at)
    this.at += 4
    return value
  }

  number(): number {
    const value = this.#buffer.readDoubleLE(this.at)
    this.at += 8
    return value
  }

  /** Reads a byte string. Returns a copy, because the addon writes the next events into the same buffer. */
  bytes(): Buffer {
    const end = this.count() + this.at
    const bytes = Buffer.allocUnsafe(end - this.at)
    this.#buffer.copy(bytes, 0, this.at, end)
    this.at = end
    return bytes
  }

  text(): string {
    const end = this.count() + this.at
    // Passing no encoding selects UTF-8, and saves Node.js from looking up the encoding by name.
    const text = this.#buffer.toString(undefined, this.at, end)
    this.at = end
    return text
  }

  member(): Member {
    const id = this.text()
    const name = this.text()
    const generation = this.number()
    const incarnation = this.number()
    const address = this.text()
    const liveness = LIVENESS_BY_CODE[this.byte()] ?? 'alive'
    // Use `Object.fromEntries`, because an assignment would not add a tag named `__proto__`.
    const tags = Object.fromEntries(this.#readList(() => [this.text(), this.text()] as const))
    const zone = Object.hasOwn(tags, 'zone') ? (tags.zone ?? null) : null
    return { id, name, generation, incarnation, address, tags, liveness, zone }
  }

  change(): RawChange {
    const number = this.number()
    const type = CHANGE_TYPES[this.byte()] ?? 'set'
    const key = this.text()
    const bytes = this.bytes()
    const version = this.text()
    const hasOrigin = this.flag()
    const origin = this.text()
    return { number, type, key, bytes, version, origin: hasOrigin ? origin : null }
  }

  flag(): boolean {
    return this.byte() === 1
  }

  level(): LogLevel {
    return LOG_LEVELS[this.byte()] ?? 'info'
  }

  json(): object {
    return JSON.parse(this.text()) as object
  }

  answer(): RawAnswer {
    return { from: this.text(), status: this.byte(), bytes: this.bytes() }
  }

  message(): RawMessage {
    return { from: this.text(), topic: this.text(), bytes: this.bytes() }
  }

  names(): string[] {
    return this.#readList(() => this.text())
  }

  #readList<T>(read: () => T): T[] {
    return Array.from({ length: this.count() }, read)
  }

  finding(): Finding {
    const [code, own, member] = [this.text(), this.flag(), this.text()]
    const [address, detail] = [this.text(), this.text()]
    const reason = (this.text() || undefined) as Finding['reason']
    const facts = Object.fromEntries(this.#readList(() => [this.text(), this.number()] as const))
    return { code, own, member, address, detail, reason, facts }
  }

  healed(): PartitionHealed {
    const keysReceived = this.number()
    const keysSent = this.number()
    const bytes = this.number()
    const durationMs = this.number()
    const members = this.names()
    return { members, keysReceived, keysSent, bytes, durationMs }
  }
}
