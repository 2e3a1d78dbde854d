// The lines of a backup file: a header, the entries in key order, and a footer.

export const BACKUP_FORMAT = 'hearsay-backup'

export interface BackupHeader {
  readonly format: typeof BACKUP_FORMAT
  readonly version: 1
  /** Name of the member whose replica was backed up. */
  readonly member: string
  /** When the backup was taken, in ISO 8601 format. */
  readonly takenAt: string
  /** Reasons why the backup may lack some writes, such as a network partition at the time. */
  readonly warnings: readonly string[]
}

export interface BackupEntry {
  readonly namespace?: string
  readonly key: string
  /** The value's stored bytes in base64, without decoding by any codec. */
  readonly base64: string
  /** When the entry expires, in milliseconds since the Unix epoch. */
  readonly expiresAt?: number
}
