// A roster recognizes a member's storage directory by a random ID in a file. An empty directory gets a new ID.
import { createHash, randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { HearsayError, messageOf } from '../../common/errors.ts'

const ID_PATTERN = /^[0-9a-f]{16}$/

function idFile(path: string, roster: string, member: string): string {
  // With the member's name in the hash, a directory that belongs to another member counts as empty.
  const hash = createHash('sha256').update(`${roster}\0${member}`).digest('hex').slice(0, 16)
  return join(path, `hearsay.roster-${hash}`)
}

/** Returns the ID of a directory for one member of one roster, or `null` if it is missing or damaged. */
export function savedDirectoryId(path: string, roster: string, member: string): string | null {
  try {
    const saved = readFileSync(idFile(path, roster, member), 'utf8')
    if (ID_PATTERN.test(saved)) return saved
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw storageError(error)
  }
  return null
}

/** Like {@link savedDirectoryId}, but creates an ID if there is none. */
export function directoryId(path: string, roster: string, member: string): string {
  const saved = savedDirectoryId(path, roster, member)
  if (saved !== null) return saved
  try {
    const id = randomBytes(8).toString('hex')
    writeFileSync(idFile(path, roster, member), id, { mode: 0o600, flush: true })
    return id
  } catch (error) {
    throw storageError(error)
  }
}

const storageError = (cause: unknown): HearsayError =>
  new HearsayError('ERR_HEARSAY_STORAGE', `cannot identify the storage directory: ${messageOf(cause)}`, {
    cause,
  })
