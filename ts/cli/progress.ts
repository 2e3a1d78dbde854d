/** Time between progress updates, depending on whether stderr is a terminal or a log file. */
const UPDATE_INTERVAL_MS = { terminal: 200, log: 5_000 } as const

/** A count of keys as text, such as `1,200 keys`. */
export const formatKeyCount = (count: number): string =>
  `${count.toLocaleString('en-US')} key${count === 1 ? '' : 's'}`

/**
 * Shows progress on stderr: as one changing line at a terminal, and otherwise as a line every few seconds.
 */
export class Progress {
  readonly #isTerminal = process.stderr.isTTY === true
  readonly #isSilent: boolean
  #shownAt = performance.now()
  #isShown = false

  /** With `--json`, progress is shown only on a terminal, because a program may be parsing stderr. */
  constructor(json: boolean) {
    this.#isSilent = json && !this.#isTerminal
  }

  show(text: string): void {
    const now = performance.now()
    if (this.#isSilent || now - this.#shownAt < UPDATE_INTERVAL_MS[this.#isTerminal ? 'terminal' : 'log'])
      return
    this.#shownAt = now
    this.#isShown = this.#isTerminal
    process.stderr.write(this.#isTerminal ? `\r${text}\x1b[K` : `${text}\n`)
  }

  /** Erases the progress line, if one is shown on a terminal. */
  clear(): void {
    if (this.#isShown) process.stderr.write('\r\x1b[K')
    this.#isShown = false
  }
}

/** Runs `work` with a progress line, and erases the line before a result or an error is printed. */
export async function withProgress<T>(json: boolean, work: (progress: Progress) => Promise<T>): Promise<T> {
  const progress = new Progress(json)
  try {
    return await work(progress)
  } finally {
    progress.clear()
  }
}
