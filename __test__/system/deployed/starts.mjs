// Counts the members that a command starts, in all its processes and threads, including members that never join.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const PRELOAD = fileURLToPath(new URL('./starts.cjs', import.meta.url))

/**
 * @param {string} directory
 * @param {string} name
 * @returns {{ env: Record<string, string>, count(): number, threads(): number }} the environment for the command, its count so far, and
 *   how many threads started these members
 */
export function countStarts(directory, name) {
  // Hidden and outside of the project, where a development server would see it change.
  const file = join(directory, '..', `.starts-${name}`)
  writeFileSync(file, '')
  const lines = () => readFileSync(file, 'utf8').split('\n').slice(0, -1)
  return {
    env: {
      STARTS_FILE: file,
      NODE_OPTIONS: `${process.env.NODE_OPTIONS ?? ''} --require ${JSON.stringify(PRELOAD)}`,
    },
    count: () => lines().length,
    threads: () => new Set(lines()).size,
  }
}
