import type { NativeEvent } from '../addon/packed.js'
import type { Log } from '../common/log.js'
import { after } from '../common/timers.js'

/**
 * A member of another cluster is logged only after this delay. Processes that start together can briefly form
 * separate clusters, which merge within this time.
 */
const MERGE_GRACE_MS = 5_000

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
      const { writes } = event
      const text = 'left before a remaining member acknowledged all writes'
      const remedy = 'If other members were reachable, pass a longer timeoutMs to leave().'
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
