// Reads and writes the files of imports, exports and backups in chunks. `-` stands for stdin or stdout.
import { randomBytes } from 'node:crypto'
import { rmSync } from 'node:fs'
import { open, realpath, rename, rm, stat } from 'node:fs/promises'
import { constants } from 'node:os'
import { dirname } from 'node:path'
import { attempt, messageOf } from '../common/errors.ts'
import { plain } from '../common/plain.ts'
import { CommandFailed, UsageError } from './args.ts'

const CHUNK_BYTES = 1 << 16
const TERMINATION_SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT'] as const

/** An input file that can be read several times. Each call returns its content from the beginning. */
export type InputFile = () => AsyncIterable<Uint8Array> | Iterable<Uint8Array>

/** Reads a whole stream into memory, so that the content of a pipe can be read more than once. */
async function bufferInMemory(stream: AsyncIterable<Uint8Array>): Promise<InputFile> {
  const chunks: Uint8Array[] = []
  for await (const chunk of stream) chunks.push(chunk)
  return () => chunks
}

/** Opens a file for `work`, which may read it several times. */
export async function withInputFile<T>(path: string, work: (source: InputFile) => Promise<T>): Promise<T> {
  if (path === '-') return await work(await bufferInMemory(process.stdin))
  const file = await open(path).catch((error) => {
    throw new UsageError(`cannot read ${plain(path)}: ${messageOf(error)}`)
  })
  try {
    const stats = await file.stat()
    if (stats.isDirectory()) throw new UsageError(`cannot read ${plain(path)}: it is a directory`)
    if (!stats.isFile()) return await work(await bufferInMemory(file.createReadStream({ autoClose: false })))
    return await work(async function* () {
      for (let position = 0; ;) {
        const { buffer, bytesRead } = await file.read(
          Buffer.allocUnsafe(CHUNK_BYTES),
          0,
          CHUNK_BYTES,
          position,
        )
        if (bytesRead === 0) return
        position += bytesRead
        yield buffer.subarray(0, bytesRead)
      }
    })
  } finally {
    await file.close()
  }
}

/** Appends to the output, and resolves when there is room for more. */
export type Sink = (data: string | Uint8Array) => Promise<void>

/** Writes to stdout with backpressure. Write errors are left to the `error` listener in `main.ts`. */
export const stdout: Sink = (data) => new Promise((resolve) => process.stdout.write(data, () => resolve()))

/** Like {@link stdout}, but rejects after a broken pipe, because a truncated copy must not look like a success. */
const checkedStdout: Sink = (data) =>
  new Promise((resolve, reject) =>
    process.stdout.write(data, (error) =>
      error ? reject(new CommandFailed(`the output cannot be written: ${error.message}`)) : resolve(),
    ),
  )

/**
 * Until the returned function is called, a termination signal removes the file and exits the process. The
 * removal waits for `created`, because a pending `open` could otherwise create the file afterwards. SIGKILL or a
 * power failure leaves the file behind.
 */
function removeOnSignal(path: string, created: () => Promise<unknown>): () => void {
  const handle = (signal: NodeJS.Signals): void => {
    const exit = (): never => {
      attempt(() => rmSync(path, { force: true }))
      process.exit(128 + constants.signals[signal])
    }
    created().then(exit, exit)
  }
  for (const signal of TERMINATION_SIGNALS) process.on(signal, handle)
  return () => {
    for (const signal of TERMINATION_SIGNALS) process.off(signal, handle)
  }
}

/** Makes a rename survive a power failure, on the platforms and file systems that can sync a directory. */
async function syncDirectory(path: string): Promise<void> {
  const directory = await open(path).catch(() => undefined)
  await directory?.sync().catch(() => {})
  await directory?.close()
}

/**
 * Lets `work` write an output file atomically, with mode 600. The file is created or replaced only after
 * `work` has succeeded and the data is on disk.
 */
export async function withOutputFile<T>(path: string, work: (sink: Sink) => Promise<T>): Promise<T> {
  if (path === '-') return await work(checkedStdout)
  const existing = await stat(path).catch(() => undefined)
  // Write directly to a device or a named pipe, because renaming a temporary file would replace it.
  const isReplaced = existing === undefined || existing.isFile()
  const target = existing?.isFile() ? await realpath(path) : path
  const temporary = isReplaced ? `${target}.${randomBytes(4).toString('hex')}.partial` : target
  const stopHandlingSignals = isReplaced ? removeOnSignal(temporary, () => opening) : undefined
  const opening = open(temporary, isReplaced ? 'wx' : 'w', 0o600)
  const file = await opening.catch((error) => {
    stopHandlingSignals?.()
    throw new UsageError(`cannot write ${plain(path)}: ${messageOf(error).replace(/, open '.*/s, '')}`)
  })
  try {
    const result = await work((data) => file.appendFile(data))
    if (!isReplaced) return result
    await file.sync()
    await file.close()
    await rename(temporary, target)
    await syncDirectory(dirname(target))
    return result
  } finally {
    await file.close()
    if (isReplaced) await rm(temporary, { force: true })
    stopHandlingSignals?.()
  }
}
