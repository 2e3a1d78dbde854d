import { type ChildProcessByStdio, spawn } from 'node:child_process'
import type { Socket } from 'node:net'
import type { Readable, Writable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'

/** `timeout` signals its child first and its process group next. This delay makes them count as one signal. */
const SETTLE_DELAY_MS = 50

function startSentinel(): ChildProcessByStdio<Writable, Readable, null> {
  const script = "trap '' INT; while read line; do echo; done"
  const sentinel = spawn('/bin/sh', ['-c', script], { stdio: ['pipe', 'pipe', 'ignore'] })
  sentinel.on('error', () => {}).stdin.on('error', () => {})
  // It exits when this process does, which closes its input.
  for (const handle of [sentinel, sentinel.stdin as Socket, sentinel.stdout as Socket]) handle.unref()
  return sentinel
}

/**
 * Detects whether a SIGTERM or SIGHUP was sent to this process alone or to its whole process group. A signal
 * does not carry that information, so an idle shell runs in the group, and dies in the second case.
 */
export class GroupSignals {
  #sentinel = startSentinel()
  #checking: Promise<boolean> | undefined

  /** Whether the group has been signalled since the last check. Always false in an image without a shell. */
  check(): Promise<boolean> {
    this.#checking ??= this.#hasSentinelDied().then((hasDied) => {
      if (hasDied) this.#sentinel = startSentinel()
      this.#checking = undefined
      return hasDied
    })
    return this.#checking
  }

  async #hasSentinelDied(): Promise<boolean> {
    const sentinel = this.#sentinel
    if (sentinel.pid === undefined) return false
    await sleep(SETTLE_DELAY_MS)
    if ((sentinel.exitCode ?? sentinel.signalCode) !== null) return true
    // On a busy machine it may not have exited yet, but it cannot answer with a fatal signal pending.
    return new Promise((resolve) => {
      const died = (): void => resolve(true)
      sentinel.once('exit', died).stdout.once('data', () => {
        sentinel.off('exit', died)
        resolve(false)
      })
      sentinel.stdin.write('\n')
    })
  }
}
