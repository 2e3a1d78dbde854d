// The application's use of the shared state: plain, large, expiring and ephemeral values, a watcher and
// counters.
import { setImmediate } from 'node:timers/promises'
import type { counters } from '../../../../ts/counters/index.ts'
import type { HearsayError } from '../../../../ts/index.ts'
import { now } from '../history.ts'
import { draw, type Workload } from './workload.ts'

/** From 1,024 entries on, a restarted member compares its state with a peer's instead of copying it. */
const KEYS = 1_200
/**
 * Half of the calls go to these few keys, so that writes conflict. On the other keys, a missed write is not
 * soon replaced.
 */
const HOT_KEYS = 16
/** A value of this size fits no datagram. */
const LARGE_BYTES = 20_000
const DOCUMENT_BYTES = 50_000
export const PREFIX = 'k/'

/** What a member has, for the comparison with the other members. */
export type View = Record<string, string>

export interface StateCalls {
  /** Writes the initial state. */
  populate(): Promise<void>
  /** Records all keys. `quiet` marks the last time, when no member writes. */
  snapshot(quiet?: boolean): void
  view(keys?: string[]): View
  /** The number of additions that this member has of each process. */
  additions(): Record<string, number>
  /** Records the result of `additions`, which must include the additions before the time `since`. */
  recordAdditions(since: number): void
}

/** A value is the ID of the call that wrote it, with padding. */
export const idOf = (value: unknown): string | undefined => (value as string | undefined)?.trimEnd()

const drawKey = (): string => `${PREFIX}${draw(draw(2) === 0 ? HOT_KEYS : KEYS)}`

/** Starts the loops. The member must be ready. */
export function startState(work: Workload, open: typeof counters): StateCalls {
  const { cluster, journal, topology } = work
  const { state } = cluster
  const set = (key: string, ttlMs?: number, bytes = 0) =>
    journal.record({ op: 'set', key, ttlMs }, ({ id }) => state.set(key, id.padEnd(bytes), { ttlMs }))
  const remove = (key: string) =>
    journal.record({ op: 'delete', key }, (call) => Object.assign(call, { found: state.delete(key) }))
  const values = (): View =>
    Object.fromEntries(state.entries({ prefix: PREFIX }).map(([key, value]) => [key, idOf(value) as string]))

  const mirror = new Map<string, string>()
  const changes = state.watch(PREFIX)
  for (const [key, value] of Object.entries(values())) mirror.set(key, value)
  const follow = async () => {
    for await (const { type, key, value, version } of changes) {
      journal.note({ op: 'changed', key, value: version, from: type })
      if (type === 'set') mirror.set(key, idOf(value) as string)
      else mirror.delete(key)
    }
  }
  void follow()

  const views = open(cluster, 'views')
  // In the shared counter, new additions would hide a lost one. So each process also has a counter of its own.
  const byProcess = open(cluster, 'views-by-process')
  const additions = () => Object.fromEntries(byProcess.entries())
  let [added, ofOthers] = [0, 0]
  const snapshot = (quiet?: boolean) => {
    journal.note({ op: 'entries', quiet, start: now(), values: values() })
    journal.note({ op: 'sum', quiet, start: now(), n: views.get('page') })
    if (quiet) journal.note({ op: 'mirror', values: Object.fromEntries(mirror) })
  }
  work.loop(4_000, () => snapshot())

  work.every(1_000 / topology.rate, () => {
    const key = drawKey()
    const kind = draw(100)
    if (kind < 45) return journal.note({ op: 'get', key, start: now(), value: idOf(state.get(key)) })
    if (kind < 72) return set(key)
    if (kind < 74) return set(key, undefined, LARGE_BYTES)
    if (kind < 82) return set(key, 1 + draw(5_000))
    return kind < 85 ? set(key, 1_800_000) : remove(key)
  })
  work.loop(500, async () => {
    const key = drawKey()
    const write = await (draw(2) === 0 ? set(key) : remove(key))
    if (write.result !== 'ok' || write.found === false || work.stopped.aborted) return
    await journal.record({ op: 'spread', key }, (call) => work.seeing(call, () => state.spread(key)))
  })
  const flush = () => {
    try {
      // The checker takes earlier additions as saved, unless the member is full.
      for (const each of [views, byProcess]) each.flush()
    } catch (error) {
      if ((error as HearsayError).code !== 'ERR_HEARSAY_STORE_FULL') throw error
    }
    return state.flush()
  }
  if (topology.storage) work.loop(400, () => journal.record({ op: 'flush' }, flush))

  const present = `present/${journal.run}`
  work.loop(1_000, () => {
    if (state.has(present)) return
    return journal.record({ op: 'ephemeral' }, () => state.set(present, journal.run, { ephemeral: true }))
  })
  work.loop(250, async () => {
    const { result } = await journal.record({ op: 'add' }, () => {
      views.add('page')
      byProcess.add(journal.run)
    })
    if (result === 'ok') added++
    if (work.stopped.aborted) return
    const before = ofOthers
    ofOthers = views.get('page') - added
    if (ofOthers > before) journal.note({ op: 'counted' })
  })

  return {
    async populate() {
      for (let n = 0; n < KEYS; n++) await set(`${PREFIX}${n}`)
      for (let n = 0; n < (topology.megabytes * 1e6) / DOCUMENT_BYTES; n++) {
        state.set(`document/${n}`, 'x'.repeat(DOCUMENT_BYTES))
        // A blocked event loop would be a fault that the schedule does not show.
        await setImmediate()
      }
    },
    snapshot,
    additions,
    recordAdditions: (since) => journal.note({ op: 'additions', start: since, counts: additions() }),
    view: (keys) => ({
      ...(keys ? Object.fromEntries(keys.map((key) => [key, idOf(state.get(key)) ?? ''])) : values()),
      documents: String(state.keys({ prefix: 'document/' }).length),
      filler: String(state.keys({ prefix: 'filler/' }).length),
      present: state.keys({ prefix: 'present/' }).sort().join(),
    }),
  }
}
