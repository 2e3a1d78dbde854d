// The lines of a backup file: a header, the entries in key order, and a footer.

export const BACKUP_FORMAT = 'hearsay-backup'

export interface BackupHeader {
  readonly format: typeof BACKUP_FORMAT
  readonly version: 1
  /** The member whose replica was copied. */
  readonly member: string
  /** ISO 8601. */
  readonly takenAt: string
  /** Health problems that may have kept writes from reaching that member. */
  readonly warnings: readonly string[]
}

export interface BackupEntry {
  readonly namespace?: string
  readonly key: string
  /** The value as it is stored, whatever its codec. */
  readonly base64: string
  /** Milliseconds since the Unix epoch. */
  readonly expiresAt?: number
}
