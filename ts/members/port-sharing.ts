import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { warnOnce } from '../common/check.ts'
import { codeOf, type HearsayError } from '../common/errors.ts'
import { perProcess } from '../common/per-process.ts'
import { reasonOf } from '../common/reasons.ts'
import { sleep } from '../common/timers.ts'
import type { CheckedOptions } from '../options/check.ts'
import { isManagedWorker } from '../options/workers.ts'
import { isLocalAddress } from './loopback.ts'
import type { Waiters } from './ready.ts'

/** Maximum member names that `startNamed` tries after name conflicts, including the configured name. */
const NAME_ATTEMPTS_MAX = 4
/**
 * If another member on this machine has the configured port, this member joins through it. This is how long
 * it waits to learn whether its own name is free.
 */
const NAME_CHECK_TIMEOUT_MS = 10_000
/**
 * A member name is truncated to this many bytes before a random suffix (a dash and eight digits) is appended.
 */
const BASE_NAME_BYTES_MAX = 119

/**
 * How long a starting member leaves the port free for a running process with the same configuration, which
 * tries to bind it at least every 2 s.
 */
const PORT_TAKE_OVER_MS = 2_500

/**
 * The name conflict errors after which `startNamed` retries with another name, because the conflict is with
 * another copy of this process.
 */
const resolvableConflicts = new WeakSet<object>()

/** The `bind` option of each running member in this thread that has a fixed port. */
const binds = perProcess('binds', () => new Map<PortSharing, string>())

/** One attempt to start a member. */
interface StartAttempt<T> {
  begun: Promise<T>
  /** Resolves when a failed attempt has freed its sockets and files. */
  ended: Promise<void>
  /** Why the attempt failed; undefined until its member has stopped. */
  why(): Error | undefined
}

/**
 * Starts a member under `name`. If another process with the same configuration has that name, retries with
 * eight random hex digits appended.
 */
export async function startNamed<T>(name: string, start: (name: string) => StartAttempt<T>): Promise<T> {
  for (let tries = 1, candidate = name; ; tries++) {
    const { begun, ended, why } = start(candidate)
    try {
      return await begun
    } catch (error) {
      // The start can fail just before the event with the real reason arrives, so wait until the member has
      // stopped.
      if (codeOf(error) === 'ERR_HEARSAY_STOPPED') await ended
      const reason = why() ?? error
      if (tries >= NAME_ATTEMPTS_MAX || !resolvableConflicts.has(reason as object)) throw reason
      await ended
      candidate = withRandomSuffix(name)
    }
  }
}

/**
 * Repeats a start once if it got a fixed port, but found its storage directory locked. The process that has
 * the directory may be late in taking over the port. Once it has done so, the two share the storage path.
 */
export async function retryAfterPortTakeOver<T>(
  { bind, signal, storage }: CheckedOptions,
  start: () => Promise<T>,
): Promise<T> {
  try {
    return await start()
  } catch (error) {
    const isDirectoryLocked = reasonOf(error)?.is === 'directory-locked'
    if (portOf(bind) === '0' || !isDirectoryLocked || !wasShared(storage)) throw error
    // After an abort, `start` throws the error.
    await sleep(PORT_TAKE_OVER_MS, signal && { signal }).catch(() => {})
    return start()
  }
}

/**
 * Whether processes with one port have used this storage path together. Otherwise the locked directory is a
 * mistake in the configuration, and waiting would only delay the error.
 */
const wasShared = (storage: CheckedOptions['storage']): boolean =>
  storage !== undefined && existsSync(join(storage.path, '2'))

/**
 * Lets several processes on one machine start with the same configuration, and therefore the same port and
 * name.
 */
export class PortSharing {
  /**
   * Whether the configured port was taken by another member on this machine, so that this one bound a
   * different port.
   */
  #hasOtherPort = false

  /**
   * Called after the bind. Records whether the bound address `local` has another port than the option `bind`.
   */
  started(bind: string, local: string): void {
    this.#hasOtherPort = portOf(bind) !== '0' && portOf(bind) !== portOf(local)
    if (this.#hasOtherPort && [...binds.values()].includes(bind)) {
      const text = `this thread already runs a member at ${bind}, which keeps running beside the new one. After a hot reload, keep the cluster in globalThis and await its leave() before you start again`
      warnOnce(`bind ${bind}`, () => text)
    }
    if (portOf(bind) !== '0') binds.set(this, bind)
  }

  /** Called when the member has stopped or has failed to start. */
  stopped(): void {
    binds.delete(this)
  }

  /**
   * If another member on this machine has the configured port, waits to join through it. The wait lasts until
   * that member has accepted this one, or has rejected this member's name.
   */
  async admitted(waits: Waiters): Promise<void> {
    await this.#waitForOwner(waits, false, NAME_CHECK_TIMEOUT_MS)
  }

  /** Waits for the state of the member that has the configured port, if that is another member. */
  async synced(waits: Waiters, joinTimeoutMs: number): Promise<void> {
    await this.#waitForOwner(waits, true, joinTimeoutMs)
  }

  async #waitForOwner(waits: Waiters, ready: boolean, timeoutMs: number): Promise<void> {
    if (!this.#hasOtherPort) return
    try {
      await waits.until({ members: 2, ready, timeoutMs, signal: undefined })
    } catch {
      // Continue without the member that has the port. If this member has stopped, the caller detects that.
    }
  }

  /**
   * Marks a name conflict so that `startNamed` tries another name, if the member at `address` seems to have
   * the same configuration.
   */
  markConflict(conflict: HearsayError, address: string): HearsayError {
    if (this.#hasOtherPort || sharesProcessManager(address)) resolvableConflicts.add(conflict)
    return conflict
  }
}

/** The port of `host:port`. */
const portOf = (address: string): string => address.slice(address.lastIndexOf(':') + 1)

/**
 * Whether a process manager runs several copies of this process, and the address `other` is on this machine.
 */
const sharesProcessManager = (other: string): boolean => isManagedWorker() && isLocalAddress(other)

/** Appends a dash and eight random hex digits to a name, truncating the name if necessary. */
function withRandomSuffix(name: string): string {
  let stem = name
  while (Buffer.byteLength(stem) > BASE_NAME_BYTES_MAX) stem = Array.from(stem).slice(0, -1).join('')
  return `${stem}-${crypto.randomUUID().slice(0, 8)}`
}
