import type { Member } from '../common/member.ts'
import { MEMBER_EVENTS, type MemberEventName, type PlainEvent, readEvent } from './events.ts'
import { type Finding, Reader, readCount } from './reader.ts'

/** One event that the addon reports. */
export type NativeEvent = MemberEvent | PlainEvent

/** An event about a member. The member is decoded lazily, because most of these events have no listener. */
export class MemberEvent {
  readonly type: MemberEventName
  readonly #reader: Reader
  #member: Member | undefined

  constructor(type: MemberEventName, reader: Reader) {
    this.type = type
    this.#reader = reader
  }

  get member(): Member {
    this.#member ??= this.#reader.member()
    return this.#member
  }
}

/** Decodes the addon's health report. */
export function readHealth(buffer: Buffer): { live: boolean; joined: boolean; findings: Finding[] } {
  const reader = new Reader(buffer)
  const [live, joined] = [reader.flag(), reader.flag()]
  return { live, joined, findings: Array.from({ length: reader.count() }, () => reader.finding()) }
}

/** Appends the events in the first `length` bytes of the buffer to `events`. */
export function readEvents(buffer: Buffer, length: number, events: NativeEvent[]): void {
  // Member events are decoded lazily, after the addon has reused the buffer, so they must read from a copy.
  let copy: Buffer | undefined
  let at = 0
  while (at < length) {
    const end = at + 4 + readCount(buffer, at)
    const kind = buffer[at + 4] ?? 0
    const aboutMember = MEMBER_EVENTS[kind]
    let read: NativeEvent | undefined
    if (aboutMember === undefined) {
      read = readEvent(kind, new Reader(buffer, at + 5))
    } else {
      copy ??= Buffer.from(buffer.subarray(0, length))
      read = new MemberEvent(aboutMember, new Reader(copy, at + 5))
    }
    if (read !== undefined) events.push(read)
    at = end
  }
}

/** Decodes each record in a buffer from the addon. `read` starts after the record's length and kind. */
function readRecords<T>(buffer: Buffer, read: (reader: Reader) => T): T[] {
  const records: T[] = []
  for (let at = 0; at < buffer.length; at += 4 + readCount(buffer, at)) {
    records.push(read(new Reader(buffer, at + 5)))
  }
  return records
}

/** Decodes a list of members from the addon's binary encoding. */
export function readMembers(buffer: Buffer): Member[] {
  return readRecords(buffer, (reader) => reader.member())
}

/** Decodes one member from the addon's binary encoding; undefined if the addon returned none. */
export function readMember(buffer: Buffer | null): Member | undefined {
  return buffer === null ? undefined : new Reader(buffer, 5).member()
}

/** Decodes the keys that the addon returns for a state scan without values. */
export function readKeys(buffer: Buffer): string[] {
  return readRecords(buffer, (reader) => reader.text())
}

/**
 * Decodes the keys that the addon returns for a state scan, each with its still encoded value. `asText`
 * saves a copy of values that are parsed as text anyway.
 */
export function readEntries(buffer: Buffer, asText = false): [string, string | Buffer][] {
  return readRecords(buffer, (reader) => [reader.text(), asText ? reader.text() : reader.bytes()])
}
