import { createInterface } from 'node:readline'

/** Reads one line from the terminal. The end of input and Ctrl-C count as no. */
export async function readsYes(signal: AbortSignal): Promise<boolean> {
  const lines = createInterface({ input: process.stdin, terminal: false, signal })
  const { value = '' } = await lines[Symbol.asyncIterator]().next()
  lines.close()
  return value.trim().toLowerCase() === 'yes'
}
