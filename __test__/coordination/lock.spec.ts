import { getEventListeners } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { untilAborted } from '../../ts/common/promises.ts'
import { type LeadHost, lead } from '../../ts/coordination/lead.ts'
import { type LockHost, Locks } from '../../ts/coordination/lock.ts'
import { Cluster, type Held } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { hearsay } from '../support/cli.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, extendLeases, OUTLASTS_STALL_MS } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters, untilAllVote } from '../support/voters.ts'

/** Long enough for a busy machine. Passing tests never wait for it. */
const timeoutMs = 60_000

const code = (error: unknown): unknown => (error as { code?: unknown }).code

extendLeases()
staggerTests()

test.serial('a key has one holder at a time, and its fencing tokens increase', async (t) => {
  await using members = await createSteadyCluster(3)
  let holders = 0
  const tokens: number[] = []
  const work = async ({ token, signal, valid }: Held): Promise<number> => {
    holders++
    t.is(holders, 1)
    t.true(valid)
    t.false(signal.aborted)
    tokens.push(token)
    await sleep(1)
    holders--
    return token
  }
  const locks = Array.from({ length: 30 }, (_, n) =>
    (members.clusters[n % 3] as Cluster).lock('key', work, { timeoutMs }),
  )
  t.deepEqual(
    (await Promise.all(locks)).sort((a, b) => a - b),
    tokens,
  )
  t.is(new Set(tokens).size, 30)
  t.true(tokens.every(Number.isSafeInteger))
})

test('locks, namespaced locks and leader tasks use separate keys', async (t) => {
  await using members = await createTestCluster(1)
  const [cluster] = members.clusters as [Cluster]
  await using _held = await cluster.lock('key', { timeoutMs })
  await using _other = await cluster.namespace('other').lock('key', { timeoutMs: 0 })
  const led = new Promise<void>((resolve) => {
    const candidacy = cluster.lead('key', () => resolve())
    t.false(candidacy.leads)
  })
  await led
  t.is(code(await t.throwsAsync(cluster.lock('key', { timeoutMs: 0 }))), 'ERR_HEARSAY_TIMEOUT')
  const leads = new Promise<void>((resolve) => {
    const candidacy = cluster.lead('task', async ({ signal }) => {
      resolve()
      await new Promise((ended) => signal.addEventListener('abort', ended, { once: true }))
    })
    t.teardown(() => candidacy.stop())
  })
  await leads
  for (const key of ['lead\0task', '\0lead\0task', '\0leadtask', 'other\0key']) {
    await cluster.lock(key, { timeoutMs: 0 }).then((held) => held.release())
  }
})

test.serial('locking a key that the member already holds times out with an explanation', async (t) => {
  await using members = await createSteadyCluster(2)
  const [a, b] = members.clusters as [Cluster, Cluster]
  await settleVoters(members.clusters)
  // The answer to the first request of a member does not name the holder.
  await b.lock('other', { timeoutMs })
  await a.lock('key', async () => {
    const refusal = (member: Cluster) => t.throwsAsync(member.lock('key', { timeoutMs: OUTLASTS_STALL_MS }))
    const [again, other] = await Promise.all([refusal(a), refusal(b)])
    t.is(
      again?.message,
      "the lock 'key' is not free: m0 holds it, which is this member; release it first, because locks are not reentrant",
    )
    t.regex(other.message, /free: m0 holds it$/)
  })
})

test.serial(
  'a held lock times out for others, and passes on when it is released or its holder leaves',
  async (t) => {
    await using members = await createSteadyCluster(3)
    const [a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
    const held = await a.lock('key', { timeoutMs })
    await untilAllVote(members.clusters)
    const refused = await t.throwsAsync(b.lock('key', { timeoutMs: 0 }))
    t.is(code(refused), 'ERR_HEARSAY_TIMEOUT')
    t.regex(String(refused), /m0 holds it/)
    t.is(code(await t.throwsAsync(b.lock('key', { timeoutMs: OUTLASTS_STALL_MS }))), 'ERR_HEARSAY_TIMEOUT')
    const aborted = await t.throwsAsync(b.lock('key', { signal: AbortSignal.timeout(20) }))
    t.is(aborted?.name, 'AbortError')
    // Either request can reach the coordinator first.
    const acquire = async (member: Cluster) => ({ member, lock: await member.lock('key', { timeoutMs }) })
    const [ofB, ofC] = [acquire(b), acquire(c)]
    await held.release()
    await held.release()
    t.false(held.valid)
    const { member: holder, lock: second } = await Promise.race([ofB, ofC])
    t.true(second.token > held.token)
    await holder.leave()
    t.true(second.signal.aborted)
    t.is(code(second.signal.reason), 'ERR_HEARSAY_LOCK_LOST')
    const { member: survivor, lock } = await (holder === b ? ofC : ofB)
    await using third = lock
    t.true(third.token > second.token)
    for (const key of ['', 'x'.repeat(257)]) {
      t.is(code(await t.throwsAsync(survivor.lock(key))), 'ERR_HEARSAY_KEY')
      t.is(code(t.throws(() => survivor.lead(key, () => {}))), 'ERR_HEARSAY_KEY')
    }
    const control = new AbortController()
    const waits = Array.from({ length: 12 }, () => survivor.lock('key', { signal: control.signal }))
    t.is(getEventListeners(control.signal, 'abort').length, 1, 'Node.js warns of more than ten')
    control.abort()
    for (const wait of waits) await t.throwsAsync(wait, { name: 'AbortError' })
  },
)

// Serial, because its state transfers occupy the native thread that all members in this file share.
test.serial('a new member gets a lock only after it has synced the writes of earlier holders', async (t) => {
  await using a = await Cluster.start()
  for (let i = 0; i < 10_000; i++) a.state.set(`fill/${i}`, 'x'.repeat(1_000))
  await a.lock('count', () => a.state.set('count', 1))
  const newcomer = { seeds: [a.self.address], joinTimeoutMs: 10 }
  await using b = await Cluster.start(newcomer)
  await using c = await Cluster.start(newcomer)
  const seen = [
    b.lock('count', () => [b.state.get('count'), b.state.size], { timeoutMs }),
    (async () => {
      await using _held = await c.lock('other', { timeoutMs })
      return [c.state.get('count'), c.state.size]
    })(),
    new Promise((resolve) => b.lead('task', () => resolve([b.state.get('count'), b.state.size]))),
  ]
  t.deepEqual(await Promise.all(seen), Array(3).fill([1, 10_001]))
})

test.serial(
  'a member that was partitioned gets a lock only after it has synced the writes that it missed',
  async (t) => {
    await using tc = await createSteadyCluster(5, DEFAULT_DETECTION)
    const [away, near] = tc.clusters as [Cluster, Cluster]
    const count = (cluster: Cluster): Promise<number> =>
      cluster.lock(
        'count',
        async () => {
          const value = Number(cluster.state.get('count') ?? 0) + 1
          cluster.state.set('count', value)
          await cluster.state.spread('count', { timeoutMs })
          return value
        },
        { timeoutMs },
      )
    t.is(await count(away), 1)
    await untilAllVote(tc.clusters)
    tc.partition([0], [1, 2, 3, 4])
    await until(() => near.member('m0')?.liveness === 'dead')
    for (let value = 2; value <= 20; value++) t.is(await count(near), value)
    const waits = count(away)
    tc.heal()
    t.is(await waits, 21)
  },
)

test('the function does not run if the lock is aborted or lost just as it is granted', async (t) => {
  const given: number[] = []
  const native = { lock: () => 7, unlock: (request: number) => given.push(request), holdsLock: () => true }
  const locks = new Locks({ native: () => native, isSynced: () => true } as unknown as LockHost)
  const control = new AbortController()
  const aborted = locks.lock('', 'key', () => t.fail(), { signal: control.signal })
  locks.deliver({ type: 'lockGranted', request: 7, token: 1 })
  control.abort()
  await t.throwsAsync(aborted, { name: 'AbortError' })
  t.deepEqual(given, [7])
  const lost = locks.lock('', 'key', () => t.fail())
  locks.deliver({ type: 'lockGranted', request: 7, token: 2 })
  locks.deliver({ type: 'lockLost', request: 7 })
  t.is(code(await t.throwsAsync(lost)), 'ERR_HEARSAY_LOCK_LOST')
})

test('a call whose member lacks the writes of an earlier holder asks again, until its timeout', async (t) => {
  let last = 0
  const native = { lock: () => ++last, unlock: () => {}, holdsLock: () => true }
  const locks = new Locks({ native: () => native, isSynced: () => true } as unknown as LockHost)
  const refuse = (): void =>
    locks.deliver({ type: 'lockRefused', request: last, code: 'MISSING_WRITES', message: '', holder: '' })
  const patient = locks.lock('', 'key', { timeoutMs })
  refuse()
  await until(() => last === 2)
  locks.deliver({ type: 'lockGranted', request: 2, token: 9 })
  t.is(((await patient) as Held).token, 9)
  const hasty = locks.lock('', 'other', { timeoutMs: 1 })
  await sleep(5)
  refuse()
  await t.throwsAsync(hasty, { code: 'ERR_HEARSAY_TIMEOUT', message: /writes of an earlier holder/ })
})

test('a call that has waited for the writes of an earlier holder names that writer in its error', async (t) => {
  let last = 0
  const native = { lock: () => ++last, unlock: () => {} }
  const locks = new Locks({
    native: () => native,
    isSynced: () => true,
    name: () => 'a',
  } as unknown as LockHost)
  const refuse = (code: string, message: string, holder = ''): void =>
    locks.deliver({ type: 'lockRefused', request: last, code, message, holder })
  const hasty = locks.lock('', 'key', { timeoutMs: 1 })
  await sleep(5)
  refuse('MISSING_WRITES', 'web-7')
  await t.throwsAsync(hasty, {
    code: 'ERR_HEARSAY_TIMEOUT',
    message: /earlier holder, web-7, have not reached/,
  })
  const queued = locks.lock('', 'key', { timeoutMs })
  refuse('MISSING_WRITES', 'web-7')
  await until(() => last === 3)
  refuse('ERR_HEARSAY_TIMEOUT', 'web-2 holds it', 'web-2')
  await t.throwsAsync(queued, {
    message: /web-2 holds it; this call has also waited for the writes of web-7$/,
  })
  const unaffected = locks.lock('', 'key', { timeoutMs })
  refuse('ERR_HEARSAY_TIMEOUT', 'web-2 holds it', 'web-2')
  await t.throwsAsync(unaffected, { message: /web-2 holds it$/ })
})

test('a call names limits.valueBytesMax if an earlier holder wrote a larger value', async (t) => {
  await using members = await createSteadyCluster(2, (index) =>
    index === 1 ? { limits: { valueBytesMax: 1_024 } } : {},
  )
  const [writer, small] = members.clusters as [Cluster, Cluster]
  await settleVoters(members.clusters)
  const read = (): Promise<unknown> => small.lock('doc', () => small.state.get('doc'), { timeoutMs })
  await writer.lock('doc', () => writer.state.set('doc', 'x'.repeat(200_000)), { timeoutMs })
  await t.throwsAsync(read, {
    code: 'ERR_HEARSAY_VALUE',
    message: /limits\.valueBytesMax of this member \(1024 bytes\)/,
  })
  await writer.lock('doc', () => writer.state.set('doc', 'short'), { timeoutMs })
  t.is(await read(), 'short')
})

for (const resyncs of [true, false]) {
  const title = resyncs ? 'keeps no lock' : 'stops waiting for the state'
  test(`a call that is aborted at any moment after a grant that it cannot use ${title}`, async (t) => {
    for (let ticks = 0; ticks < 12; ticks++) {
      const requests = new Set<number>()
      let [last, isSynced] = [0, true]
      const native = {
        lock: () => {
          requests.add(++last)
          return last
        },
        unlock: (request: number) => requests.delete(request),
        holdsLock: () => true,
      }
      const synced = (_timeoutMs: number, signal: AbortSignal) =>
        untilAborted(resyncs ? Promise.resolve() : new Promise(() => {}), signal)
      const locks = new Locks({
        native: () => native,
        isSynced: () => isSynced,
        synced,
      } as unknown as LockHost)
      const control = new AbortController()
      let outcome = 'pending'
      locks.lock('', 'key', { signal: control.signal }).catch(({ name }) => {
        outcome = name
      })
      // The member was partitioned, so it releases the grant, catches up and sends a second request.
      isSynced = false
      locks.deliver({ type: 'lockGranted', request: 1, token: 1 })
      for (let n = 0; n < ticks; n++) await null
      control.abort()
      await new Promise(setImmediate)
      t.deepEqual([outcome, [...requests]], ['AbortError', []], `after ${ticks} microtasks`)
    }
  })
}

test('repeated terms of a leader leak no listeners', async (t) => {
  const listeners: number[] = []
  const held = { signal: new AbortController().signal, release: async () => {} }
  const acquire = async (_space: string, _key: string, { signal }: { signal: AbortSignal }) => {
    listeners.push(getEventListeners(signal, 'abort').length)
    return held
  }
  const alias = (_lock: unknown, wrapper: unknown) => wrapper
  const host = { locks: { acquire, alias }, self: () => ({ tags: {} }), failed: () => t.fail() }
  // There is no cluster to keep the process alive.
  const alive = setInterval(() => {}, 1_000)
  await new Promise<void>((resolve) => {
    const candidacy = lead(host as unknown as LeadHost, '', 'task', () => {
      if (listeners.length === 2) candidacy.stop().then(resolve)
    })
  })
  clearInterval(alive)
  t.deepEqual(listeners, [0, 0])
  t.is(getEventListeners(held.signal, 'abort').length, 0)
})

test('a partitioned member loses its lock before another member gets it, and its call rejects', async (t) => {
  await using members = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [_a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
  await settleVoters(members.clusters)
  const order: string[] = []
  const lost = c.lock(
    'key',
    async ({ signal }) => {
      order.push('held')
      await new Promise((resolve) => signal.addEventListener('abort', resolve, { once: true }))
      order.push('lost')
    },
    { timeoutMs },
  )
  const failed = t.throwsAsync(lost)
  await until(() => order.length > 0)
  const next = b.lock('key', () => order.push('next'), { timeoutMs })
  members.isolate(2)
  await next
  t.deepEqual(order, ['held', 'lost', 'next'])
  t.is(code(await failed), 'ERR_HEARSAY_LOCK_LOST')
  await until(() => c.size === 1)
  const alone = await t.throwsAsync(c.lock('key', { timeoutMs: 500 }))
  t.is(code(alone), 'ERR_HEARSAY_NO_QUORUM')
  members.heal()
  await c.lock('key', () => order.push('again'), { timeoutMs })
  t.is(order.at(-1), 'again')
})

test.serial(
  'the no-quorum error names the missing voters, and forceLeave() restores the quorum',
  async (t) => {
    await using members = await createSteadyCluster(5, DEFAULT_DETECTION)
    const [a, b] = members.clusters as [Cluster, Cluster]
    await a.lock('key', () => undefined, { timeoutMs })
    await untilAllVote(members.clusters)
    for (const lost of [2, 3, 4]) members.isolate(lost)
    const names = ['m2', 'm3', 'm4']
    const problem = async () => {
      const { problems } = await a.health()
      return problems.find(({ code }) => code === 'no-lock-quorum')?.message ?? ''
    }
    await until(() => names.every((name) => b.member(name)?.liveness === 'dead'), { everyMs: 50 })
    await until(() => names.every((name) => a.member(name)?.liveness === 'dead'), { everyMs: 50 })
    // The coordinator grants locks until its lease expires.
    const refusal = () => a.lock('key', () => undefined, { timeoutMs: 500 }).catch((error) => error)
    await until(async () => (await refusal())?.code === 'ERR_HEARSAY_NO_QUORUM', { everyMs: 200 })
    const refused = await refusal()
    t.is(code(refused), 'ERR_HEARSAY_NO_QUORUM')
    for (const text of [String(refused), await problem()]) {
      t.regex(text, /2 of 5 voters answer/)
      for (const name of names) t.regex(text, new RegExp(`${name} \\(dead for \\d+ s\\)`))
    }
    t.regex(String(refused), /restore the network .* `hearsay recover`/)
    for (const name of names) await a.forceLeave(name)
    t.is(await b.lock('key', () => 'locked', { timeoutMs }), 'locked')
    t.is(await problem(), '')
  },
)

test('a task has one leader, and gets a new one when the leader stops or leaves', async (t) => {
  await using members = await createSteadyCluster(3)
  await settleVoters(members.clusters)
  const led: string[] = []
  const candidacies = members.clusters.map((cluster) =>
    cluster.lead('task', async ({ signal }) => {
      led.push(cluster.self.name)
      await new Promise((resolve) => signal.addEventListener('abort', resolve, { once: true }))
    }),
  )
  const leader = async (count: number): Promise<number> => {
    await until(() => led.length >= count)
    t.is(candidacies.filter((candidacy) => candidacy.leads).length, 1)
    return candidacies.findIndex((candidacy) => candidacy.leads)
  }
  const first = await leader(1)
  await candidacies[first]?.stop()
  t.false(candidacies[first]?.leads)
  const second = await leader(2)
  t.not(second, first)
  await members.clusters[second]?.leave()
  const third = await leader(3)
  t.is(new Set([first, second, third]).size, 3)
  await Promise.all(candidacies.map((candidacy) => candidacy.stop()))
})

test('a leader that releases its lock stops leading', async (t) => {
  await using members = await createTestCluster(1)
  const [a] = members.clusters as [Cluster]
  const seen: boolean[] = []
  await new Promise<void>((resolve) => {
    const candidacy = a.lead('task', async (held) => {
      seen.push(candidacy.leads)
      await held.release()
      seen.push(candidacy.leads)
      resolve()
    })
  })
  t.deepEqual(seen, [true, false])
})

test('hearsay locks lists the lock holders and leaders of all members', async (t) => {
  await using members = await createSteadyCluster(3)
  const [a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
  const { url } = await a.listen({ port: 0 })
  let leading: Held | undefined
  c.namespace('shop').lead('prices', async (lock) => {
    leading = lock
    await new Promise((ended) => lock.signal.addEventListener('abort', ended, { once: true }))
  })
  const held = await b.lock('order\u001b[2J', { timeoutMs })
  await until(() => leading?.valid)
  const listed = async (...args: string[]): Promise<string> =>
    (await hearsay(['locks', ...args, '--http', url])).stdout
  const { locks, more, silent } = JSON.parse(await listed('--json'))
  t.deepEqual([more, silent], [0, []])
  t.like(locks, [
    { key: held.key, leads: false, holder: 'm1', token: held.token },
    { key: 'prices', leads: true, holder: 'm2', namespace: 'shop' },
  ])
  t.regex(await listed(), /^order\\u001b\[2J +lock +m1 .*\nprices +leader +m2 .* shop\n$/m)
})

test('hearsay lock runs a command while it holds the lock, and passes its exit code on', async (t) => {
  await using members = await createSteadyCluster(2)
  const [a, b] = members.clusters as [Cluster, Cluster]
  const before = await b.lock('job', ({ token }) => token, { timeoutMs })
  const join = ['lock', '--join', a.self.address]
  const ran = await hearsay([
    ...join,
    'job',
    '--',
    'node',
    '-p',
    'process.exitCode = 7; process.env.HEARSAY_LOCK_TOKEN',
  ])
  t.is(ran.code, 7, ran.stderr)
  t.true(Number(ran.stdout.split('\n')[0]) > before)
  await using _held = await b.lock('job', { timeoutMs })
  const refused = await hearsay([...join, '--wait', '0', 'job', '--', 'node', '-p', '1'])
  t.deepEqual([refused.code, refused.stdout], [1, ''])
  t.regex(refused.stderr, /m1 holds it/)
})

test.serial('a lock creates its signal only when the holder reads it', async (t) => {
  await using cluster = await Cluster.start()
  await cluster.lock('first', () => {}, { timeoutMs })
  const original = globalThis.AbortController
  let created = 0
  globalThis.AbortController = class extends original {
    constructor() {
      super()
      created++
    }
  }
  t.teardown(() => Object.assign(globalThis, { AbortController: original }))
  for (let n = 0; n < 10; n++) await cluster.lock('key', () => {}, { timeoutMs })
  t.is(created, 0)
  await cluster.lock('key', (held) => t.is({ ...held }.signal, held.signal), { timeoutMs })
  t.is(created, 1)
  const unread = await cluster.lock('key', { timeoutMs })
  await cluster.leave()
  t.true(unread.signal.aborted)
  t.is(code(unread.signal.reason), 'ERR_HEARSAY_LOCK_LOST')
})

test('a restarted member is not unhealthy because it has yet to meet the voters', async (t) => {
  await using tc = await createPatientCluster(5, { logger: {} })
  const [a] = tc.clusters as [Cluster]
  await a.lock('key', () => {}, { timeoutMs: 60_000 })
  await until(() => a.voters().length === 5)
  // Peers still send the term to its address, and the delay keeps the member list behind that.
  tc.delay(300)
  const joiner = await tc.restart(4)
  const reasons: string[] = []
  const isReady = () => {
    const health = joiner.health()
    reasons.push(...health.reasons.filter((reason) => reason.includes('quorum')))
    return health.ready
  }
  await until(isReady, { everyMs: 5 })
  t.deepEqual(reasons, [])
})
