import {
  chmodSync,
  chownSync,
  closeSync,
  fsyncSync,
  ftruncateSync,
  openSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { resolve } from 'node:path'
import { attempt, messageOf } from '../common/errors.ts'
import { quoteForShell } from '../common/plain.ts'
import { encryptionKey } from '../options/check.ts'
import { readText } from './text-file.ts'

/** Reads a keys file: one base64 key per line, of which the first encrypts. `#` starts a comment. */
export function readKeys(path: string): string[] {
  let text: string
  try {
    text = readText(path)
  } catch (error) {
    throw new Error(`the keys file cannot be read: ${messageOf(error)}`)
  }
  const keys: string[] = []
  for (const [at, line] of text.split(/\r\n?|\n/).entries()) {
    const key = line.replace(/#.*/s, '').trim()
    if (key === '') continue
    encryptionKey(key, `${path}, line ${at + 1}: a key`)
    keys.push(key)
  }
  if (keys.length === 0)
    throw new Error(`${path} contains no key; generate one: hearsay keygen > ${quoteForShell(resolve(path))}`)
  return keys
}

/** Whether other users of the machine may read the file. */
export function isReadableByOthers(path: string): boolean {
  return process.platform !== 'win32' && (statSync(path).mode & 0o077) !== 0
}

/**
 * Error codes after which the keys file is overwritten in place, because it cannot be replaced by a rename.
 * This happens if the file is a mount point, or if another user owns the file or its directory.
 */
const WRITE_IN_PLACE_ERRORS = ['EBUSY', 'EACCES', 'EPERM', 'EROFS']

/**
 * Writes the keys file, preserving symbolic links, its owner and its mode. The write is atomic, unless the
 * file can only be written in place. `check` runs just before the file changes, and can throw to prevent
 * that.
 */
export function writeKeys(path: string, keys: readonly Uint8Array[], check: () => void = () => {}): void {
  const text = keys.map((key) => `${Buffer.from(key).toString('base64')}\n`).join('')
  const file = realpathSync(path)
  const { mode, uid, gid } = statSync(file)
  const temporary = `${file}.next`
  try {
    rmSync(temporary, { force: true })
    writeFileSync(temporary, text, { mode: 0o600, flag: 'wx', flush: true })
    chownSync(temporary, uid, gid)
    chmodSync(temporary, mode & 0o777)
    check()
    renameSync(temporary, file)
  } catch (error) {
    // The temporary file contains the keys too, so remove it.
    attempt(() => rmSync(temporary, { force: true }))
    if (!WRITE_IN_PLACE_ERRORS.includes((error as NodeJS.ErrnoException).code ?? '')) throw error
    check()
    writeInPlace(file, text)
  }
}

function writeInPlace(file: string, text: string): void {
  const open = openSync(file, 'r+')
  try {
    writeSync(open, text)
    ftruncateSync(open, Buffer.byteLength(text))
    fsyncSync(open)
  } finally {
    closeSync(open)
  }
}
