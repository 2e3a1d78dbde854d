import type cluster from 'node:cluster'
import { isIP } from 'node:net'
import { networkInterfaces } from 'node:os'
import { warnOnce } from '../common/check.js'
import { codeOf, type HearsayError } from '../common/errors.js'
import { perProcess } from '../common/per-process.js'
import type { Waiters } from './ready.js'

/** Names that one start tries at most, the given one included. */
const NAMES_MAX = 4
/** If another member has the port, this one joins through it, and learns within this time whether its name is free. */
const SETTLE_TIMEOUT_MS = 10_000
/** Longest name to which a dash and eight digits can be added. */
const STEM_BYTES_MAX = 119

/** Name conflicts after which a start tries another name, because the other process has the same configuration. */
const resolvable = new WeakSet<object>()

/** The option `bind` of each running member of this thread that has a fixed port. */
const binds = perProcess('binds', () => new Map<PortSharing, string>())

/** One attempt to start a member. */
interface Start<T> {
  begun: Promise<T>
  /** Resolves when the sockets and files of a failed attempt are free again. */
  ended: Promise<void>
  /** Why the attempt failed; undefined until it has ended. */
  why(): Error | undefined
}

/** Starts a member under `name`. If another process with the same configuration has that name, eight random digits are added. */
export async function startNamed<T>(name: string, start: (name: string) => Start<T>): Promise<T> {
  for (let tries = 1, candidate = name; ; tries++) {
    const { begun, ended, why } = start(candidate)
    try {
      return await begun
    } catch (error) {
      // The start may fail just before the event comes that has the reason.
      if (codeOf(error) === 'ERR_HEARSAY_STOPPED') await ended
      const reason = why() ?? error
      if (tries >= NAMES_MAX || !resolvable.has(reason as object)) throw reason
      await ended
      candidate = withDigits(name)
    }
  }
}

/** Lets several processes of one machine start with one configuration, although it gives all of them the same port and the same name. */
export class PortSharing {
  /** Whether another member of this machine had the port of the configuration, so that this one took another. */
  #hasOtherPort = false

  /** Compares the address `bind` of the options with `local`, which the member has bound. */
  started(bind: string, local: string): void {
    this.#hasOtherPort = portOf(bind) !== '0' && portOf(bind) !== portOf(local)
    if (this.#hasOtherPort && [...binds.values()].includes(bind)) {
      const text = `this thread already runs a member at ${bind}, which keeps running beside the new one. After a hot reload, keep the cluster in globalThis and await its leave() before you start again`
      warnOnce(`bind ${bind}`, () => text)
    }
    if (portOf(bind) !== '0') binds.set(this, bind)
  }

  /** The member has stopped, or has failed to start. */
  stopped(): void {
    binds.delete(this)
  }

  /**
   * If another member has the port of `bind`, waits until that member has let this one in or refused its name, and then for its state, as
   * with a seed.
   */
  async settle(waits: Waiters, joinTimeoutMs: number): Promise<void> {
    if (!this.#hasOtherPort) return
    const goal = { members: 2, ready: false, timeoutMs: SETTLE_TIMEOUT_MS, signal: undefined }
    try {
      await waits.until(goal)
      await waits.until({ ...goal, ready: true, timeoutMs: joinTimeoutMs })
    } catch {
      // The start goes on without the neighbours, or has failed for another reason.
    }
  }

  /** Marks a name conflict so that `startNamed` tries another name, if the member at `address` seems to have the same configuration. */
  markConflict(conflict: HearsayError, address: string): HearsayError {
    if (this.#hasOtherPort || hasSameManager(address)) resolvable.add(conflict)
    return conflict
  }
}

/** The port of `host:port`. */
const portOf = (address: string): string => address.slice(address.lastIndexOf(':') + 1)

/** Whether a process manager starts several processes like this one, and the member at `other` runs on this machine too. */
function hasSameManager(other: string): boolean {
  // Loaded here, because few processes need it, and it takes memory.
  const { isWorker } = process.getBuiltinModule('node:cluster') as unknown as typeof cluster
  if (!isWorker && process.env.NODE_APP_INSTANCE === undefined) return false
  const host = other.slice(0, other.lastIndexOf(':')).replace(/^\[|\]$/g, '')
  const addresses = Object.values(networkInterfaces()).flat()
  return isIP(host) !== 0 && addresses.some((address) => address?.address === host)
}

/** The name, shortened if need be, with a dash and eight random digits. */
function withDigits(name: string): string {
  let stem = name
  while (Buffer.byteLength(stem) > STEM_BYTES_MAX) stem = Array.from(stem).slice(0, -1).join('')
  return `${stem}-${crypto.randomUUID().slice(0, 8)}`
}
