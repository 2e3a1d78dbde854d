import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { main } from './cli.ts'

/** A test that needs a terminal, as `script` of Linux makes one. */
export const onTerminal =
  process.platform === 'linux' && spawnSync('script', ['--version']).status === 0 ? test : test.skip

/** A command on a terminal. */
export interface Typed {
  /** All that it has printed so far. */
  printed(): string
  /** Resolves once it has printed this text, or has ended. */
  shows(text: string): Promise<void>
  /** Types this text. */
  type(text: string): void
  /** Resolves with its exit code. */
  readonly ended: Promise<number | null>
}

/** Starts `hearsay` with these arguments on a terminal of so many lines. */
export function startOnTerminal(args: readonly string[], env: Record<string, string>, lines = 24): Typed {
  const words = [process.execPath, main, ...args].map((word) => `'${word.replaceAll("'", "'\\''")}'`)
  const command = `stty rows ${lines} cols 120; exec ${words.join(' ')}`
  const script = spawn('script', ['-qec', command, '/dev/null'], { env: { ...process.env, ...env } })
  let printed = ''
  script.stdout.on('data', (data) => {
    printed += data
  })
  return {
    printed: () => printed,
    async shows(text) {
      while (!printed.includes(text) && script.exitCode === null) await sleep(20)
    },
    type: (text) => void script.stdin.write(text),
    ended: once(script, 'close').then(([code]) => code),
  }
}
