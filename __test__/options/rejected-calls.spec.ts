import test from 'ava'
import { AbortError } from '../../ts/common/errors.js'
import { Fallbacks } from '../../ts/common/fallbacks.js'
import { NO_DELAY } from '../../ts/common/round-trips.js'
import { Claims } from '../../ts/coordination/claim.js'
import { Cluster } from '../../ts/index.js'
import { createTestCluster } from '../../ts/testing.js'
import { createPatientCluster } from '../support/cluster.js'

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
    replicated: async () => {},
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
