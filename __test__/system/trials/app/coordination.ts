// The application's use of locks, leader election, claims and atomic updates. These calls do not wait for
// `ready()`.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Held } from '../../../../ts/index.ts'
import { HOT_KEY, KEPT } from '../features.ts'
import { type Numbered, now } from '../history.ts'
import { draw, type Workload } from './workload.ts'

const COLD_KEYS = 20
/** How often a holder records that it still has its lock. */
const HOLD_MS = 50
/** How often a member looks for a change of the voters. */
const VOTERS_MS = 200
const TAGS = { role: 'worker' }
/** A new report is due after this time. */
const REPORT_MS = 20_000

/** Records the voters after each change. */
function watchVoters({ cluster, journal }: Workload, leaving: AbortSignal): void {
  let last = ''
  const timer = setInterval(() => {
    const voters = cluster.voters()
    const [items, from] = [voters.map(({ id }) => id), voters.find(({ coordinator }) => coordinator)?.id]
    if (from === undefined || `${from} ${items}` === last) return
    last = `${from} ${items}`
    journal.note({ op: 'voters', items, from })
  }, VOTERS_MS)
  leaving.addEventListener('abort', () => clearInterval(timer))
}

/** Starts the loops that need a quorum. Each member keeps one lock, and the leader its task, until `leaving`. */
export function startLocks(work: Workload, leaving: AbortSignal): void {
  watchVoters(work, leaving)
  const { cluster, journal } = work
  const { tags } = cluster.self

  const update = (key: string, options: { lock?: Held; ttlMs?: number } = {}) =>
    journal.record(
      { op: 'update', key, saw: [], ...(options.lock && { token: options.lock.token }) },
      (call) => {
        const next = (old: unknown) => {
          const { n = 0, by, token } = (old ?? {}) as Partial<Numbered>
          call.saw?.push(by === undefined ? null : { n, by, token })
          journal.save(call)
          // The size varies, because a full member rejects only values that grow.
          return { n: n + 1, by: call.id, token: call.token ?? 0, padding: ' '.repeat(draw(200)) }
        }
        return work.seeing(call, () => cluster.state.update(key, next, options))
      },
    )
  let created = 0
  work.every(700, () => update(HOT_KEY))
  work.every(1_500, () => update(`orders/${draw(COLD_KEYS)}`))
  work.every(2_000, () => update(`new/${journal.run}/${created++}`, { ttlMs: 600_000 }))
  const current = () => (cluster.state.get(HOT_KEY) as Numbered | undefined)?.n ?? 0
  work.loop(500, () => journal.note({ op: 'peek', key: HOT_KEY, start: now(), n: current() }))

  /** Records that the lock is held, for as long as it is and `goesOn` returns true. */
  const hold = async (
    { key, token, ...held }: Holder,
    goesOn: () => boolean,
    untaggedMs?: () => number | undefined,
  ) => {
    // The time is read before the check, so the lock was also held at the recorded time.
    for (let start = now(); held.isValid() && goesOn(); start = now()) {
      journal.note({ op: 'held', key, token, start, untaggedMs: untaggedMs?.() })
      await sleep(key.includes('/') ? 10 * HOLD_MS : HOLD_MS)
    }
  }
  const lock = (key: string, ms: number, isFenced: boolean) =>
    journal.record({ op: 'lock', key }, (call) =>
      cluster.lock(key, async (held) => {
        journal.save(Object.assign(call, { began: now(), token: held.token }))
        const until = now() + ms
        const goesOn = () => now() < until && !leaving.aborted
        const holding = hold({ key, token: held.token, isValid: () => held.valid }, goesOn)
        // The lock is not kept until the update is confirmed, so that the update races with the next
        // holder's.
        if (isFenced) work.track(update(`fenced/${key}`, { lock: held }))
        await holding
        call.done = now()
      }),
    )
  work.loop(700, () => lock('resource', 10 + draw(100), draw(2) === 0))
  work.loop(500, () => lock(`own/${journal.run}`, 3_000, false))
  const keep = async () => {
    for (; !leaving.aborted; await sleep(500))
      await lock(`${KEPT}${journal.run}`, Number.POSITIVE_INFINITY, false)
  }
  void keep()

  const task = cluster.lead('task', async (leading) => {
    const { key, token, signal } = leading
    const write = async () => {
      for (; !signal.aborted && !work.stopped.aborted; await sleep(500))
        await update('fenced/task', { lock: leading })
    }
    work.track(write())
    await journal.record({ op: 'leading', key, token, began: now() }, () =>
      hold({ key, token, isValid: () => !signal.aborted }, () => true),
    )
  })
  leaving.addEventListener('abort', () => void task.stop())

  /**
   * For how long the leader's loop has slept without the tags. Unlike the clock, this stops while the process
   * is paused.
   */
  let untaggedMs: number | undefined = 0
  work.loop(4_000, () => {
    untaggedMs = untaggedMs === undefined ? 0 : undefined
    return journal.record({ op: 'tags' }, () =>
      cluster.updateTags({ ...tags, ...(untaggedMs === undefined && TAGS) }),
    )
  })
  const slept = () => {
    if (untaggedMs !== undefined) untaggedMs += HOLD_MS
    return untaggedMs
  }
  const tagged = cluster.lead(
    'tagged task',
    ({ key, token, signal }) => hold({ key, token, isValid: () => !signal.aborted }, () => true, slept),
    { filter: { tags: TAGS } },
  )
  work.stopped.addEventListener('abort', () => work.track(tagged.stop()))
}

/** Starts the loops. */
export function startClaims(work: Workload): void {
  const { cluster, journal, topology } = work
  // More than half of all members must record a claim, so it is granted once even during a partition.
  const minMembers = (topology.hosts.length >> 1) + 1
  work.every(1_000, () => {
    const key = `job/${Math.floor(now() / 2_000)}`
    return journal.record({ op: 'claim', key }, async (call) => {
      call.found = !(await cluster.claim(key, { minMembers, timeoutMs: 10_000 }))
    })
  })

  // With default options, and for long enough that a restarted member tries a key that another has won.
  const report = (age: number) => {
    const key = `report/${Math.floor(now() / REPORT_MS) - age}`
    return journal.record({ op: 'report', key }, async (call) => {
      // A cluster without locks must stay without voters.
      call.found = !(await cluster.claim(key, topology.locks ? {} : { minMembers: 1 }))
    })
  }
  // The oldest key outlasts the recovery time, after which a postponed check is due.
  work.loop(5_000, () => Promise.all([0, 1, 5].map(report)))
}

interface Holder {
  key: string
  token: number
  isValid(): boolean
}
