// The lines of a backup file: a header, the entries in key order, and a footer. Also the messages of a restore.
import { attempt } from '../../common/errors.ts'

export const BACKUP_FORMAT = 'hearsay-backup'

export interface BackupHeader {
  readonly format: typeof BACKUP_FORMAT
  readonly version: 1
  /** The cluster label. Files of earlier releases lack it. */
  readonly cluster?: string
  /** Name of the member whose replica was backed up. */
  readonly member: string
  /** When the backup was taken, in ISO 8601 format. */
  readonly takenAt: string
  /** Reasons why the backup may lack some writes, such as a network partition at the time. */
  readonly warnings: readonly string[]
  /** Set in a file of discarded values, whose entries are not in key order and can repeat a key. */
  readonly order?: 'time'
}

export interface BackupEntry {
  readonly namespace?: string
  readonly key: string
  /** The value's stored bytes in base64, without decoding by any codec. */
  readonly base64: string
  /** When the entry expires, in milliseconds since the Unix epoch. */
  readonly expiresAt?: number
}

/** All entries of one counter, added up. A restore sends this instead, so that the counter changes in one write. */
export interface CounterEntry {
  readonly namespace: string
  readonly key: string
  /** The counter's value, as a decimal integer. */
  readonly sum: string
  /** The latest 12-hour period that `sum` includes. */
  readonly period: number
}

/** An amount of space in the store, as `limits.entriesMax` and `limits.storeBytesMax` count it. */
export interface StoreSpace {
  entries: number
  bytes: number
}

/** What a restore does with one entry, and by how much the store grows. */
export interface RestoreResult extends StoreSpace {
  readonly action: 'created' | 'changed' | 'unchanged' | 'expired' | 'skipped'
  /** Why the entry is skipped. */
  readonly reason?: string | undefined
  /** A counter's value before the restore. */
  readonly previous?: string | undefined
}

/** The response of `POST /v1/restore`. */
export interface RestoreAnswer {
  readonly written: number
  readonly expired: number
  /** The number of keys in the state. */
  readonly stored: number
  /** The member's cluster label. */
  readonly cluster: string
  readonly free: StoreSpace
  /** One result for each entry of the request. */
  readonly results: readonly RestoreResult[]
  readonly warnings: readonly string[]
  /** Why `replicate` or `flush` could not be confirmed. The entries were still written. */
  readonly unconfirmed: readonly string[]
}

/** Parses a stored value as JSON. Returns undefined if there is none, or if it has another encoding. */
export const parseStored = (bytes: Uint8Array | null | undefined): unknown =>
  bytes ? attempt(() => JSON.parse(Buffer.from(bytes).toString())) : undefined
