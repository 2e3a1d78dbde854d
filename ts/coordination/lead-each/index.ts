import { offAbort, onAbort } from '../../common/abort.ts'
import { object, wrongArgument } from '../../common/check.ts'
import { HearsayError } from '../../common/errors.ts'
import { signal } from '../../common/wait.ts'
import { checkKey, type Held } from '../lock.ts'
import type { KeyBudget } from './key-budget.ts'
import { type ListHost, WorkerList } from './lists.ts'
import { Worker, type WorkerHost } from './worker.ts'

/** @internal Name of the internal namespace of `leadEach`. */
export const WORKERS_NAMESPACE = 'workers'

/** Maximum keys in one list, including duplicates. */
const KEYS_MAX = 10_000
/** Maximum bytes of a name, which leaves room for the suffix of a seat. */
const NAME_BYTES_MAX = 128
/** The bytes of `limits.valueBytesMax` that each key needs: a plan has room for two lists in a rolling update. */
const VALUE_BYTES_PER_KEY = 32

const leadEachOptions = object({ signal })

/** Options of `leadEach`. */
export interface LeadEachOptions {
  /** Aborting this signal hands over this member's keys, like {@link LeadingEach.stop}. */
  signal?: AbortSignal | undefined
}

/**
 * This member's part in `leadEach`. All keys and workers count the same, and a member that calls `leadEach` twice
 * with one name counts as two workers.
 *
 * Every member stores each worker's list twice, at about 26 bytes per key. The division is one state value, so the lists of a
 * job can have about 75,000 distinct keys by default. Beyond that, or on a worker that cannot join because the state
 * is full, `health()` reports `work-failing`.
 *
 * A worker that has lost its lease while a function hangs gets only keys that no sound worker lists, and never that
 * function's key, until the function has settled.
 */
export interface LeadingEach extends AsyncDisposable {
  /** The keys that this member currently leads, in no particular order. Each read returns a new array. */
  readonly keys: string[]
  /**
   * Replaces this member's list. Keys that are no longer in it stop on this member. The others keep running,
   * unless an even division needs them elsewhere. After `stop`, the call has no effect.
   *
   * A list has at most 10,000 keys, and one for each 32 bytes of `limits.valueBytesMax`. Duplicates count toward
   * that limit, and run once. All lists of a member have at most 60,000 keys together.
   *
   * @throws As `leadEach` for an invalid list, and as `state.set` if the state is full. The old list then stays.
   */
  setKeys(keys: Iterable<string>): void
  /**
   * Hands over all keys of this member: aborts their signals, and releases each key when its function has settled.
   *
   * The promise resolves after that, so these functions must not await it. `shutdown` does the same within its
   * timeout. After `leave`, a member gets no more locks, so call `stop` first if the functions save with `update`.
   */
  stop(): Promise<void>
}

/** @internal What `leadEach` needs of its cluster. */
export interface LeadEachHost extends WorkerHost, Pick<ListHost, 'keptLists'> {
  /** The option `limits.valueBytesMax`, if it is set. */
  valueBytesMax: number | undefined
  keyBudget: KeyBudget
}

/** @internal See `Cluster.leadEach`. `space` is the name of a namespace, or empty. */
export function leadEach(
  host: LeadEachHost,
  space: string,
  name: string,
  keys: Iterable<string>,
  work: (key: string, held: Held) => unknown,
  options?: LeadEachOptions,
): LeadingEach {
  checkName(name)
  const list = checkKeys(name, keys, host.valueBytesMax)
  if (typeof work !== 'function') throw wrongArgument('the third argument of leadEach', 'a function', work)
  const { signal } = leadEachOptions(options ?? {}, 'leadEach')
  const worker = new Worker(host, { space, name, work })
  const { keyBudget } = host
  const shownList = new WorkerList(host, space, name)
  let isStopped = signal?.aborted === true
  const setKeys = (next: string[]): void => {
    if (isStopped) return
    const distinct = new Set(next)
    keyBudget.check(worker, distinct.size)
    worker.setKeys(next)
    // An abort listener of a removed key may have stopped the worker.
    if (isStopped) return
    keyBudget.set(worker, distinct.size)
    shownList.set(distinct)
  }
  const releaseKeys = (): void => {
    isStopped = true
    keyBudget.set(worker, 0)
    shownList.delete()
    offAbort(signal, releaseKeys)
  }
  setKeys(list)
  onAbort(signal, releaseKeys)
  const seat = worker.start(signal)
  const stop = (): Promise<void> => {
    releaseKeys()
    return seat.stop()
  }
  return {
    get keys() {
      return worker.leadingKeys()
    },
    setKeys: (next) => setKeys(checkKeys(name, next, host.valueBytesMax)),
    stop,
    [Symbol.asyncDispose]: stop,
  }
}

function checkName(name: unknown): void {
  // With a slash in a name, two calls could have the same task `name/key`, and one of them would never run.
  if (typeof name !== 'string' || !name.isWellFormed() || name.includes('/'))
    throw wrongArgument('the name of leadEach', "a well-formed string without '/'", name)
  const bytes = Buffer.byteLength(name)
  if (bytes >= 1 && bytes <= NAME_BYTES_MAX) return
  const message = `the name of leadEach must have 1..${NAME_BYTES_MAX} bytes, got ${bytes}`
  throw new HearsayError('ERR_HEARSAY_KEY', message)
}

/** Validates a list, and returns a copy. Stops reading at the limit, so an endless iterable throws too. */
function checkKeys(name: string, keys: Iterable<string>, valueBytesMax = Number.POSITIVE_INFINITY): string[] {
  if (typeof keys !== 'object' || typeof keys?.[Symbol.iterator] !== 'function')
    throw wrongArgument('the keys of leadEach', 'an array or another iterable of strings', keys)
  const max = Math.min(KEYS_MAX, Math.floor(valueBytesMax / VALUE_BYTES_PER_KEY))
  const list: string[] = []
  for (const key of keys) {
    if (typeof key !== 'string' || key === '' || !key.isWellFormed())
      throw wrongArgument('each key of leadEach', 'a well-formed string that is not empty', key)
    checkKey(`${name}/${key}`, 'task')
    if (list.push(key) > max) throw tooManyKeysError(max)
  }
  return list
}

function tooManyKeysError(max: number): HearsayError {
  const remedy =
    max < KEYS_MAX
      ? `raise limits.valueBytesMax to ${VALUE_BYTES_PER_KEY} bytes for each key`
      : 'hash your items into fewer partitions, and pass those as the keys'
  return new HearsayError('ERR_HEARSAY_ARGUMENT', `leadEach takes at most ${max} keys: ${remedy}`)
}
