// What the workers of one `leadEach` name share through the state. Each entry is ephemeral and has one writer.
import { createHash, randomUUID } from 'node:crypto'
import { attempt } from '../../common/errors.ts'
import { countMalformed, expectMalformed } from '../../common/malformed.ts'
import {
  isBoolean,
  isCount,
  isRecord,
  isString,
  optional,
  recordOf,
  type Shape,
} from '../../common/shapes.ts'
import type { State } from '../../state/state.ts'

/** Characters of a key's digest, which are 72 bits. */
const DIGEST_LENGTH = 12

/** Records name keys by digest, so that their size does not depend on the length of the keys. */
export const digestOf = (key: string): string =>
  createHash('sha256').update(key).digest('base64url').slice(0, DIGEST_LENGTH)

/** Digests joined by spaces. A member decodes one string much faster than an array, and splits few of them. */
export type Packed = string

export const pack = (digests: readonly string[]): Packed => digests.join(' ')
export const unpack = (packed: Packed | undefined): string[] => (packed ? packed.split(' ') : [])

/** Written by a worker while it has its seat. */
export interface Announcement {
  /** The fencing token of the seat. */
  token: number
  /** The worker's list, sorted so that equal lists are equal strings. */
  keys: Packed
  /** Set while functions of an earlier tenure still run. The worker may be hung, so any other is preferred. */
  isSpare?: boolean | undefined
}

/** The keys of each worker, by its {@link tenureId}. */
export type Division = Record<string, Packed>

/** Written by the planner. */
export interface Plan {
  /** The planner's fencing token, or 0 in an entry that is only reserved. The highest visible plan applies. */
  token: number
  division: Division
}

/** Reserves a worker's entry, so that it can become the planner when the state has no room for new entries. */
export const NO_PLAN: Plan = { token: 0, division: {} }

const RANK_DIGITS = 8

/** Returns a new, unique seat. It begins with a hash of the job and the member, which {@link rankOf} reads. */
export function createSeat(space: string, job: string, member: string): string {
  const hash = createHash('sha256').update(`${space}\0${job}\0${member}`).digest('hex')
  return hash.slice(0, RANK_DIGITS) + randomUUID().slice(RANK_DIGITS)
}

/** Orders the workers of a job, differently for each job. The result is at least 0 and below 1. */
export function rankOf(seat: string): number {
  return Math.max(0, Number.parseInt(seat.slice(0, RANK_DIGITS), 16) || 0) / 16 ** RANK_DIGITS
}

/** Identifies one tenure of a seat. A worker that regains its seat has lost its keys, and counts as new. */
export const tenureId = (seat: string, token: number): string => `${seat} ${token}`

/** The prefix of the state keys of all {@link Announcement}s. `space\0name/seat` follows. */
export const ANNOUNCEMENT_PREFIX = 'seat\0'

export const isAnnouncement: Shape<Announcement> = recordOf<Announcement>({
  token: isCount,
  keys: isString,
  isSpare: optional(isBoolean),
})
const isDivision = (value: unknown): value is Division =>
  isRecord(value) && Object.values(value).every(isString)
const isPlan = recordOf<Plan>({ token: isCount, division: isDivision })

/** The entries of one kind, by the seat of the worker that writes each. */
export class SeatRecords<T> {
  readonly #namespace: { state: State }
  readonly #prefix: string
  readonly #isValid: Shape<T>

  constructor(namespace: { state: State }, prefix: string, isValid: Shape<T>) {
    this.#namespace = namespace
    this.#prefix = prefix
    this.#isValid = isValid
  }

  set(seat: string, record: T): void {
    this.#namespace.state.set(this.#prefix + seat, record, { ephemeral: true })
  }

  delete(seat: string): void {
    // This fails only if the member has stopped, which removes the entry too.
    attempt(() => this.#namespace.state.delete(this.#prefix + seat))
  }

  /**
   * Reports the current records and then each change, until `signal` is aborted or the member stops. The record
   * is undefined if it has disappeared.
   */
  async follow(signal: AbortSignal, report: (seat: string, record: T | undefined) => void): Promise<void> {
    const { state } = this.#namespace
    const prefix = this.#prefix
    const read = (key: string, value: unknown): void =>
      report(key.slice(prefix.length), this.#validate(value))
    const changes = state.watch(prefix, { signal })
    try {
      for (const key of state.keys({ prefix })) {
        const value = attempt(() => state.get(key))
        read(key, value)
      }
      for await (const { key, value } of changes) read(key, value)
    } finally {
      await changes.return?.()
    }
  }

  #validate(value: unknown): T | undefined {
    if (value === undefined || this.#isValid(value)) return value
    expectMalformed(this.#namespace)
    countMalformed(this.#namespace)
    return undefined
  }
}

/** All records of one `leadEach` name. */
export interface Records {
  readonly announcements: SeatRecords<Announcement>
  readonly plans: SeatRecords<Plan>
}

/** Opens the records of `name`. `space` is the name of the user's namespace, or empty. */
export function openRecords(namespace: { state: State }, space: string, name: string): Records {
  // A name has no slash, so this is no prefix of another name's entries.
  const group = `${space}\0${name}/`
  return {
    announcements: new SeatRecords(namespace, ANNOUNCEMENT_PREFIX + group, isAnnouncement),
    plans: new SeatRecords(namespace, `plan\0${group}`, isPlan),
  }
}
