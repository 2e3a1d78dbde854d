import { getEventListeners } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { type LeadHost, type Leading, lead } from '../../ts/coordination/lead.ts'
import { type Held, type LockHost, Locks } from '../../ts/coordination/lock.ts'
import { Cluster } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { playRounds } from '../support/defaults.ts'
import { staggerTests } from '../support/stagger.ts'
import { extendLeases, OUTLASTS_STALL_MS, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

const code = (error: unknown): unknown => (error as { code?: unknown }).code

/**
 * Creates `Locks` on a mock addon that grants every request. Setting `holds` to false expires the lease
 * without an event.
 */
function mockLocks({ attendMs = 60_000 } = {}) {
  const addon = { holds: true, attended: 0, last: 0 }
  const native = {
    lock: () => {
      const request = ++addon.last
      setImmediate(() => locks.deliver({ type: 'lockGranted', request, token: request }))
      return request
    },
    unlock: () => {},
    holdsLock: () => addon.holds,
    attendLocks: () => {
      addon.attended++
      return attendMs
    },
  }
  const locks = new Locks({ native: () => native, isSynced: () => true } as unknown as LockHost)
  return { addon, locks }
}

extendLeases()
staggerTests()

test('lock() rejects if the lease expired during the function, even before the loss event', async (t) => {
  const { addon, locks } = mockLocks()
  for (const space of ['', 'a namespace']) {
    addon.holds = true
    const lost = locks.lock(space, 'key', async () => {
      addon.holds = false
      return 'done'
    })
    t.is(code(await t.throwsAsync(lost)), 'ERR_HEARSAY_LOCK_LOST')
  }
  addon.holds = true
  const cause = new Error('from the work')
  const failed = locks.lock('', 'key', () => {
    addon.holds = false
    throw cause
  })
  const error = await t.throwsAsync(failed)
  t.deepEqual([code(error), error?.cause], ['ERR_HEARSAY_LOCK_LOST', cause])
  addon.holds = true
  const given = locks.lock('', 'key', async (held: Held) => {
    await held.release()
    addon.holds = false
    return held.signal.aborted
  })
  t.false(await given, 'who gives the lock back has not lost it')
})

test('a pending acquire rejects if the member leaves or stops just after the grant', async (t) => {
  const why = new Error('ended')
  for (const end of [(locks: Locks) => locks.stepDown(why, 1_000), (locks: Locks) => locks.end(why)]) {
    const { addon, locks } = mockLocks()
    const asked = locks.acquire('', 'key', {})
    locks.deliver({ type: 'lockGranted', request: addon.last, token: 1 })
    void end(locks)
    t.is(await t.throwsAsync(asked), why)
  }
})

test('reading the signal detects a lost lock, and abort fires once', async (t) => {
  const { addon, locks } = mockLocks()
  const held = await locks.acquire('', 'key', {})
  let aborts = 0
  held.signal.addEventListener('abort', () => aborts++)
  t.false(held.signal.aborted)
  t.notThrows(() => held.signal.throwIfAborted())
  addon.holds = false
  t.throws(() => held.signal.throwIfAborted(), { code: 'ERR_HEARSAY_LOCK_LOST' })
  t.true(held.signal.aborted)
  locks.deliver({ type: 'lockLost', request: addon.last })
  t.deepEqual([aborts, code(held.signal.reason)], [1, 'ERR_HEARSAY_LOCK_LOST'])
  await t.throwsAsync(fetch('http://127.0.0.1:9', { signal: held.signal }), { code: 'ERR_HEARSAY_LOCK_LOST' })
})

test('a leader whose lease expired during a pause starts no further iteration', async (t) => {
  const { addon, locks } = mockLocks()
  const host: LeadHost = { locks, self: () => ({ tags: {} }) as never, failed: () => t.fail() }
  const rounds: boolean[] = []
  await new Promise<void>((resolve) => {
    const candidacy = lead(host, '', 'task', async ({ signal }) => {
      while (!signal.aborted) {
        rounds.push(addon.holds)
        await sleep(1)
        // Simulate a pause during which another member becomes leader.
        addon.holds = rounds.length < 3
      }
      candidacy.stop().then(resolve)
    })
  })
  t.deepEqual(rounds, [true, true, true])
})

/**
 * Mocks a member with `tags`. `isChecked` resolves once the candidate has reread the tags and acted on them.
 */
function watchedTags(tags: Record<string, string>): { self: LeadHost['self']; isChecked(): Promise<void> } {
  let reads = 0
  return {
    self() {
      reads++
      return { tags } as never
    },
    async isChecked() {
      const before = reads
      await until(() => reads > before)
      await new Promise(setImmediate)
    },
  }
}

test('lead() follows the tag filter when the tags change', async (t) => {
  const { locks } = mockLocks()
  const tags: Record<string, string> = { role: 'worker', zone: 'a' }
  const { self, isChecked } = watchedTags(tags)
  const host: LeadHost = {
    locks,
    self,
    failed: (_, error) => t.fail(String(error)),
  }
  const reasons: unknown[] = []
  const candidacy: Leading = lead(
    host,
    '',
    'task',
    async ({ signal }) => {
      // Rejects with an AbortError.
      await sleep(2 ** 30, undefined, { signal }).finally(() => reasons.push(code(signal.reason)))
    },
    { filter: { tags: { role: 'worker' } } },
  )
  const untilLeads = async (leads: boolean): Promise<void> => {
    await until(() => candidacy.leads === leads)
  }
  await untilLeads(true)
  tags.zone = 'b'
  await isChecked()
  t.deepEqual([candidacy.leads, reasons], [true, []], 'other tags do not matter')
  tags.role = 'draining'
  await untilLeads(false)
  await isChecked()
  t.deepEqual([candidacy.leads, reasons], [false, ['ERR_HEARSAY_LOCK_LOST']])
  tags.role = 'worker'
  await untilLeads(true)
  await candidacy.stop()
  t.is(reasons.length, 2)
})

test('a candidate stops waiting for the lock when its tags no longer match', async (t) => {
  const waits: AbortSignal[] = []
  const acquire = (_space: string, _key: string, { signal }: { signal: AbortSignal }) => {
    waits.push(signal)
    return new Promise((_, reject) => {
      signal.addEventListener('abort', () =>
        reject(Object.assign(new Error('aborted'), { name: 'AbortError' })),
      )
    })
  }
  const tags: Record<string, string> = { role: 'worker' }
  const { self, isChecked } = watchedTags(tags)
  const host = { locks: { acquire }, self, failed: () => t.fail() } as unknown as LeadHost
  const control = new AbortController()
  const options = { filter: { tags: { role: 'worker' } }, signal: control.signal }
  const candidacy = lead(host, '', 'task', () => t.fail(), options)
  await until(() => waits.length > 0)
  delete tags.role
  await until(() => waits[0]?.aborted)
  await isChecked()
  t.is(waits.length, 1)
  tags.role = 'worker'
  await until(() => waits.length !== 1)
  await candidacy.stop()
  t.true(waits[1]?.aborted)
  t.is(getEventListeners(control.signal, 'abort').length, 0)
})

test('event loop liveness is reported to the engine only while a lock is held', async (t) => {
  const { addon, locks } = mockLocks({ attendMs: 10 })
  const held = await locks.acquire('', 'key', {})
  await until(() => addon.attended >= 5)
  await held.release()
  const { attended } = addon
  // A lock of a second instance measures five more intervals.
  const other = mockLocks({ attendMs: 10 })
  await using _held = await other.locks.acquire('', 'key', {})
  await until(() => other.addon.attended > 5)
  t.is(addon.attended, attended)
})

test('a lock is kept for longer than blockedMaxMs while the event loop runs', async (t) => {
  await using cluster = await Cluster.start({ locks: { blockedMaxMs: OUTLASTS_STALL_MS } })
  await using held = await cluster.lock('key', PATIENT)
  await sleep(1.5 * OUTLASTS_STALL_MS)
  t.true(held.valid)
})

test('a lock is kept with the smallest blockedMaxMs while the event loop runs', async (t) => {
  await using cluster = await Cluster.start({ locks: { blockedMaxMs: 1_000 } })
  await playRounds(1, async () => {
    let [tickedAt, blockedMs] = [performance.now(), 0]
    const tick = (): void => {
      blockedMs = Math.max(blockedMs, performance.now() - tickedAt)
      tickedAt = performance.now()
    }
    const ticker = setInterval(tick, 20)
    using _ = { [Symbol.dispose]: () => clearInterval(ticker) }
    await using held = await cluster.lock('key', PATIENT)
    await sleep(1_500)
    const isKept = held.valid
    tick()
    // A busy machine can really block the loop for about blockedMaxMs, and the lock may then be lost.
    if (!isKept && blockedMs > 900) return false
    t.true(isKept, `the loop was blocked for at most ${blockedMs} ms`)
    return true
  })
})

test('a pending lock() or claim() keeps the process alive after unref()', async (t) => {
  await using server = await Cluster.start({ name: 'server', profile: 'local' })
  let joined = 0
  server.on('memberJoined', () => {
    joined++
  })
  const held = await server.lock('job', { timeoutMs: 60_000 })
  const start = `const c = await Cluster.start({ profile: 'local', seeds: ['${server.self.address}'] }); c.unref()`
  const calls = [`await c.lock('job', { timeoutMs: 60_000 })`, `console.log(await c.claim('once'))`]
  const ended = Promise.all(
    calls.map((call) => child(`${start}; ${call}; console.log('done'); await c.stop()`)),
  )
  await until(() => joined >= 2)
  await sleep(1_000)
  await held.release()
  for (const { code, stdout } of await ended) {
    t.is(code, 0)
    t.regex(stdout, /done\n$/)
  }
  // lead() is background work, so a candidate does not keep the process alive.
  const standing = await child(`${start}; c.lead('task', () => {}); console.log('up')`)
  t.deepEqual([standing.code, standing.stdout], [0, 'up\n'])
})
