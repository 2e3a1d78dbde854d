import test from 'ava'
import { AbortError } from '../../ts/common/errors.ts'
import { Fallbacks } from '../../ts/common/fallbacks.ts'
import { NO_DELAY } from '../../ts/common/round-trips.ts'
import { Claims } from '../../ts/coordination/claim/claims.ts'
import { Cluster, lazyCluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { extendLeases } from '../support/steady.ts'

extendLeases()

test('lock() rejects a function after the options, and holds no lock afterwards', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  for (const first of [{ timeoutMs: 0 }, undefined]) {
    for (const last of [() => t.fail(), { timeoutMs: 0 }]) {
      const wrong = a.lock('k', first as never, last as never)
      await t.throwsAsync(wrong, { code: 'ERR_HEARSAY_ARGUMENT', message: /function before the options/ })
    }
  }
  t.is(await a.lock('k', () => 'free', { timeoutMs: 5_000 }), 'free')
})

test('request() and send() reject a member object instead of a name', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  a.respond('echo', (value) => value)
  const wrong = { code: 'ERR_HEARSAY_ARGUMENT', message: /^a member name must be a string/ }
  await t.throwsAsync(a.request(a.self, 'echo'), wrong)
  await t.throwsAsync(a.send(a.self as never, 'echo'), wrong)
  t.is(await a.request({ tags: {} }, 'echo', 1), 1)
})

test('errors show the keys of a namespace without its prefix', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  const { state } = a.namespace('library')
  state.set('k', 1)
  await t.throwsAsync(state.spread('k', { others: 1, timeoutMs: 10 }), {
    message: /^replication of 'k' timed out after \d+ ms with 0 of 1 acknowledgements/,
  })
  let now = 0
  const undecided = {
    name: 'm0',
    now: () => now,
    wait: async (ms: number) => {
      now += ms
    },
    roundTrips: NO_DELAY,
    fallbacks: new Fallbacks(),
    limitReached: () => {},
    later: () => () => {},
    size: () => 2,
    hasMet: () => true,
    owners: () => ['m1'],
    agrees: () => true,
    oldest: () => ['m1'],
    fate: () => undefined,
    request: async () => 'later' as const,
    silent: () => 0,
    doubt: () => {},
    read: () => undefined,
    write: () => {},
    replicated: async () => true,
  }
  const call = { ttlMs: 1_000, minMembers: 1, timeoutMs: 100, signal: undefined }
  await t.throwsAsync(new Claims(undecided).claim('library\0job', call), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message: "the claim of 'job' was not decided in time",
  })
})

test('mayHaveRun of an aborted query says whether it was sent', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const ending = new AbortController()
  b.respond('never', () => {
    ending.abort()
    return new Promise(() => {})
  })
  const error = await t.throwsAsync(a.query('never', 1, { signal: ending.signal }).next())
  t.true(error instanceof AbortError && error.mayHaveRun)
  const unsent = await t.throwsAsync(a.query('never', 1, { signal: ending.signal }).next())
  t.true(unsent instanceof AbortError && !unsent.mayHaveRun)
})

test('a tags option outside of filter is rejected with a hint', async (t) => {
  await using cluster = await Cluster.start()
  const message =
    /; did you mean \w+\.filter\? It holds tags, as in \{ filter: \{ tags: \{ role: \.\.\. \} \} \}$/
  const options = { tags: { role: 'db' } } as never
  t.throws(() => cluster.query('t', 1, options), { code: 'ERR_HEARSAY_OPTION', message })
  t.throws(() => cluster.lead('t', () => {}, options), { code: 'ERR_HEARSAY_OPTION', message })
  t.throws(() => cluster.ring(options), { code: 'ERR_HEARSAY_OPTION', message })
  t.throws(() => cluster.lead('t'.repeat(257), () => {}), {
    message: /^a task's name must have 1\.\.256 bytes/,
  })
})

test('a signal in place of options is rejected', async (t) => {
  await using tc = await createPatientCluster(1)
  const [a] = tc.clusters as [Cluster]
  const signal = new AbortController().signal as never
  const calls = [
    () => a.lock('k', () => {}, signal),
    () => a.lead('k', () => {}, signal),
    () => a.leadEach('k', ['1'], () => {}, signal),
    () => a.claim('k', signal),
    () => a.ready(signal),
    () => a.request(a.self.name, 'k', 1, signal),
    () => a.state.update('k', () => 1, signal),
    () => a.state.setAndSpread('k', 1, signal),
    () => a.roster('k').remove('a', signal),
  ]
  for (const call of calls)
    await t.throwsAsync(async () => call(), { message: /write \{ signal \}/ }, String(call))
})

test('a promise in place of options or a function is rejected, without showing its result', async (t) => {
  await using tc = await createPatientCluster(1)
  const [a] = tc.clusters as [Cluster]
  const promise = Promise.resolve({ keys: ['secret'] }) as never
  // biome-ignore lint/suspicious/noThenProperty: like the query of a database client
  const query = Object.create({ then() {} })
  const calls = [
    () => Cluster.start(promise),
    ...['keys', 'seeds', 'tags', 'logger', 'limits', 'storage'].map(
      (name) => () => Cluster.start({ [name]: promise }),
    ),
    () => Cluster.start({ keys: [promise] }),
    () => lazyCluster(promise),
    () => createTestCluster(1, () => promise),
    () => tc.add(promise),
    () => tc.restart(0, promise),
    () => a.lock('k', promise),
    () => a.lock('k', query),
    () => a.lock('k', promise, {}),
    () => a.lead('k', promise),
    () => a.respond('k', promise),
    () => a.request(promise, 'k'),
    () => a.updateTags(promise),
    () => a.requestHandler(promise),
    () => a.registerMetrics({ registerMetric() {}, removeSingleMetric() {} } as never, promise),
    () => a.state.set('k', 1, promise),
    () => a.state.update('k', promise),
  ]
  for (const call of calls) {
    const error = await t.throwsAsync(async () => call(), { message: /got a promise.*`await`/ }, String(call))
    t.notRegex(error.message, /secret/)
  }
  for (const value of [promise, { nested: [promise] }])
    t.throws(() => a.state.set('k', value), {
      code: 'ERR_HEARSAY_CODEC',
      message: /; is an `await` missing\?$/,
    })
  t.is(await a.lock('k', () => 'free'), 'free')
})

test('an option outside its group gets a hint at that group, and an unrelated name gets no guess', async (t) => {
  const hints = {
    threshold:
      /did you mean failureDetector\.threshold\? Write it as \{ failureDetector: \{ threshold: \.{3} \} \}$/,
    fanOut: /did you mean gossip\.fanout\?/,
    'gossip.fanout': /Write it as \{ gossip: /,
    heartbeatInterval: /did you mean failureDetector\.heartbeatIntervalMs\?/,
    key: /did you mean keys\?$/,
    redisUrl: /there are name, cluster, /,
  }
  for (const [name, message] of Object.entries(hints))
    await t.throwsAsync(Cluster.start({ [name]: 8 }), { code: 'ERR_HEARSAY_OPTION', message })
})

test('partition() rejects a single group, which would block nothing', async (t) => {
  await using tc = await createPatientCluster(2)
  t.throws(() => tc.partition([0]), { code: 'ERR_HEARSAY_ARGUMENT', message: /or call isolate/ })
  t.notThrows(() => tc.partition([0], [1]))
})
