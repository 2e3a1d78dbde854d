import type { NativeEvent } from '../addon/packed.ts'
import type { Log } from '../common/log.ts'
import { after } from '../common/timers.ts'

/**
 * A member of another cluster is logged only after this delay. Processes that start together can briefly form
 * separate clusters, which merge within this time.
 */
const MERGE_GRACE_MS = 5_000
/** The most locks that one warning names. */
const NAMED_LOCKS_MAX = 10

/**
 * Logs the addon events that exist only for the log, and ignores all others. `isForeign` returns true for an
 * address that belongs to no live member.
 */
export function logEvent(log: Log, event: NativeEvent, isForeign: (address: string) => boolean): void {
  switch (event.type) {
    case 'otherCluster': {
      const { address, member } = event
      const text = 'ignoring a member of another cluster'
      after(MERGE_GRACE_MS, () => isForeign(address) && log.write('warn', { address, member }, text)).unref()
      break
    }
    case 'writesUnconfirmed': {
      const { writes, isIsolated } = event
      const text = 'left before a remaining member acknowledged all writes'
      const remedy = isIsolated
        ? 'No other member was reachable. Check the network and `seeds`, then repeat the writes that are missing.'
        : 'If other members were reachable, call leave() with a longer timeoutMs.'
      log.alarm(`${text}: ${writes} may be lost`, remedy)
      log.write('warn', { writes }, text)
      break
    }
    case 'logged':
      log.write(event.level, event.facts, event.message)
      break
    case 'addressChosen': {
      const { address, why } = event
      log.write('info', { address, why }, 'advertising this address')
      break
    }
  }
}

/** Reports the locks that a leaving member has waited for in vain. */
export function warnOfUnreleasedLocks(log: Log, locks: readonly { key: string; namespace?: string }[]): void {
  if (locks.length === 0) return
  const names = locks
    .slice(0, NAMED_LOCKS_MAX)
    .map(({ key, namespace }) => (namespace === undefined ? key : `${namespace}/${key}`))
  const text = 'leaving with locks that were not released in time'
  const remedy = 'Release a lock when its `signal` aborts, or raise `timeoutMs` for a long job.'
  log.alarm(`${text}: ${names.join(', ')}`, remedy)
  log.write('warn', { locks: names, count: locks.length, remedy }, text)
}

/** Reports a stop with writes that are not on disk. `changes` is the number of their keys, if it is known. */
export function warnOfUnsavedWrites(log: Log, changes: number | undefined): void {
  const text = 'stopped before all writes were saved'
  const lost = changes === undefined ? '' : `: ${changes} are not on disk`
  log.alarm(
    text + lost,
    '`storage.path` was removed, or its disk is full, has failed or is too slow. Check it, then repeat the writes.',
  )
  log.write('warn', { changes }, text)
}
