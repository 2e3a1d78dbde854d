// A file of JSON lines. A real store would use a database such as SQLite here.
import {
  closeSync,
  existsSync,
  fsyncSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { dirname } from 'node:path'

/** Each write begins with a line break, which ends a line that a crash or a full disk has cut short. */
const toLines = (rows: unknown[]): string => rows.map((row) => `\n${JSON.stringify(row)}`).join('')

/** Makes a new or renamed file survive a power failure. Windows cannot sync a directory. */
function syncDirectoryOf(file: string): void {
  if (process.platform === 'win32') return
  const directory = openSync(dirname(file), 'r')
  try {
    fsyncSync(directory)
  } finally {
    closeSync(directory)
  }
}

/** An append-only file of rows. Each method returns once its change is durable. */
export class RowLog<Row> {
  readonly #file: string

  constructor(file: string) {
    this.#file = file
  }

  read(): Row[] {
    if (!existsSync(this.#file)) return []
    return readFileSync(this.#file, 'utf8')
      .split('\n')
      .flatMap((line) => {
        try {
          return [JSON.parse(line)]
        } catch {
          // An incomplete write was never acknowledged.
          return []
        }
      })
  }

  append(rows: Row[]): void {
    const isNew = !existsSync(this.#file)
    writeFileSync(this.#file, toLines(rows), { flag: 'a', flush: true })
    if (isNew) syncDirectoryOf(this.#file)
  }

  replace(rows: Row[]): void {
    writeFileSync(`${this.#file}.next`, toLines(rows), { flush: true })
    renameSync(`${this.#file}.next`, this.#file)
    syncDirectoryOf(this.#file)
  }

  delete(): void {
    rmSync(this.#file, { force: true })
  }
}
