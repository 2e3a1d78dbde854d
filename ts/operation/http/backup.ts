// Backup of the whole state, including namespaces that the HTTP API does not otherwise expose.
// The file format is in docs/production/backup.md.
import { createHash } from 'node:crypto'
import type { ServerResponse } from 'node:http'
import { Reader } from '../../addon/reader.ts'
import { attempt, callAddon, HearsayError, messageOf } from '../../common/errors.ts'
import { isAlone } from '../../common/member.ts'
import { plainJson } from '../../common/plain.ts'
import { after, epochMs, setImmediate } from '../../common/timers.ts'
import { writeBuffersOf } from '../../common/write-buffers.ts'
import { WORKERS_NAMESPACE } from '../../coordination/lead-each/index.ts'
import { internalsOf, limitReporterOf, seedCensusOf } from '../../internals.ts'
import type { NativeCluster } from '../../native.ts'
import { hostOf } from '../../state/state.ts'
import { SPACES } from '../../state/watchers.ts'
import type { OperatedCluster } from '../operated.ts'
import { BACKUP_FORMAT, type BackupEntry, type BackupHeader } from './backup-format.ts'
import type { RouteCall } from './call.ts'
import { COMMON_HEADERS, describeError, HttpError } from './reply.ts'

/** Maximum concurrent backups. The addon enforces it, as its limit on open snapshots. */
const BACKUPS_MAX = 4

/**
 * A client that stops reading a backup for this long is disconnected, to free the memory of its state
 * snapshot.
 */
const STALL_TIMEOUT_MS = 60_000
/** Health problems that can keep other members' writes from reaching this one. */
const PROBLEMS_THAT_BLOCK_REPLICATION: ReadonlySet<string> = new Set([
  'isolated',
  'member-dead',
  'state-differs',
  'state-behind',
  'clock-off',
])

/** Says that this member has not reached its cluster, and names the seeds. Undefined if it has. */
function describeUnreachedCluster(cluster: OperatedCluster): string | undefined {
  const { hasReachedCluster, missing } = seedCensusOf(cluster)
  if (hasReachedCluster) return undefined
  return `this member has not reached its cluster: no answer from the seeds ${missing.join(', ')}`.trimEnd()
}

/**
 * Throws unless this member has the state of its cluster. A seed that is ready but alone can still restore,
 * because that is one way to rebuild a lost cluster.
 */
export function checkSynced(
  cluster: OperatedCluster,
  native: NativeCluster,
  purpose: 'backup' | 'restore',
): void {
  const unreached = describeUnreachedCluster(cluster)
  const isSynced = callAddon(native, (n) => n.isReady() && n.mayLock())
  if (isSynced && (unreached === undefined || purpose === 'restore')) return
  const causes = [
    unreached ?? "this member has not received the cluster's state yet",
    ...cluster.health().reasons,
  ]
  const rebuild =
    purpose === 'restore' && isAlone(cluster)
      ? '. If the whole cluster is lost, restore into a member without seeds: hearsay agent --allow-backup'
      : ''
  throw new HttpError(503, `${causes.join('; ')}. Retry, or use another member${rebuild}`)
}

/** Describes the problems that can keep writes from replicating between this member and others. */
export function replicationWarnings(cluster: OperatedCluster): string[] {
  const problems = cluster.health().problems.filter(({ code }) => PROBLEMS_THAT_BLOCK_REPLICATION.has(code))
  return problems.map(({ message }) => message).concat(describeUnreachedCluster(cluster) ?? [])
}

/**
 * Writes this member's buffered counter additions, so that the state has them. Returns a warning for each
 * buffer that fails.
 */
export function flushBuffers(cluster: object): string[] {
  return writeBuffersOf(cluster).flatMap((buffer) => {
    try {
      buffer.flush()
      return []
    } catch (error) {
      return [`counter additions that this member cannot write are missing: ${messageOf(error)}`]
    }
  })
}

/** The records of `leadEach` describe running processes, so a restore must not bring them back. */
const isRestorable = ({ namespace }: BackupEntry): boolean => namespace !== `hearsay/${WORKERS_NAMESPACE}`

/** Decodes one entry of a state snapshot from the addon, and splits the namespace off its key. */
function readEntry(reader: Reader): BackupEntry {
  const [full, bytes, expiresAt] = [reader.text(), reader.bytes(), reader.number()]
  const end = full.startsWith(SPACES) ? full.indexOf('\0') : -1
  const name =
    end < 0 ? { key: full } : { namespace: full.slice(SPACES.length, end), key: full.slice(end + 1) }
  return { ...name, base64: bytes.toString('base64'), ...(expiresAt === 0 ? {} : { expiresAt }) }
}

/**
 * Writes to the response, and resolves when it has drained or the client has disconnected. Always yields to
 * the event loop.
 */
function writeWithBackpressure(response: ServerResponse, lines: string): Promise<void> {
  return new Promise((resolve) => {
    if (response.destroyed || response.write(lines)) return void setImmediate(resolve)
    const timer = after(STALL_TIMEOUT_MS, () => response.destroy())
    // This callback may run more than once, because compression middleware does not remove `drain` listeners.
    const done = (): void => {
      timer.cancel()
      response.off('drain', done).off('close', done)
      setImmediate(resolve)
    }
    response.on('drain', done).on('close', done)
  })
}

/** Streams a point-in-time snapshot of this member's replica. */
export async function backup({ cluster, state, response }: RouteCall): Promise<void> {
  const host = hostOf(state)
  checkSynced(cluster, host.native(), 'backup')
  const { problems } = cluster.health()
  if (problems.some(({ code, evidence }) => code === 'store-full' && evidence.refused !== 0)) {
    const message =
      "this member's store is full and lacks keys, so a backup would be incomplete: use another member"
    throw new HearsayError('ERR_HEARSAY_STORE_FULL', message)
  }
  const warnings = [...replicationWarnings(cluster), ...flushBuffers(cluster)]
  const header: BackupHeader = {
    format: BACKUP_FORMAT,
    version: 1,
    cluster: internalsOf(cluster).label ?? '',
    member: cluster.self.name,
    takenAt: new Date(epochMs()).toISOString(),
    warnings,
  }
  const id = callAddon(host.native(), (native) => native.openSnapshot())
  if (id === null) {
    limitReporterOf(cluster)('concurrent backups', BACKUPS_MAX)
    const message = `this member is already sending ${BACKUPS_MAX} backups: retry later`
    throw new HearsayError('ERR_HEARSAY_BUSY', message)
  }
  const hash = createHash('sha256')
  const line = (record: object): string => {
    const json = `${plainJson(record)}\n`
    hash.update(json)
    return json
  }
  try {
    const headers = { 'cache-control': 'no-store, no-transform', 'content-type': 'application/x-ndjson' }
    response.writeHead(200, { ...COMMON_HEADERS, ...headers })
    await writeWithBackpressure(response, line(header))
    let keys = 0
    for (let isLast = false; !isLast && !response.destroyed;) {
      const page = callAddon(host.native(), (native) => native.readSnapshot(id))
      if (page === null) {
        const message = 'too much of the state changed during the backup: retry with a faster destination'
        throw new HearsayError('ERR_HEARSAY_BUSY', message)
      }
      const reader = new Reader(page)
      isLast = reader.flag()
      const entries = Array.from({ length: reader.count() }, () => readEntry(reader))
      const lines = entries.filter(isRestorable).map(line)
      keys += lines.length
      await writeWithBackpressure(response, lines.join(''))
    }
    response.end(`${plainJson({ keys, sha256: hash.digest('hex') })}\n`)
  } catch (error) {
    const { code, message } = describeError(error)
    response.end(`${plainJson({ error: { code, message } })}\n`)
  } finally {
    attempt(() => host.native().closeSnapshot(id))
  }
}
