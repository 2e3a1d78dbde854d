import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const HOUR_MS = 3_600_000

test('ttlMs counts down on every member, also in a namespace', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  for (const [writer, reader] of [
    [a.state, b.state],
    [a.namespace('n').state, b.namespace('n').state],
  ] as const) {
    t.is(reader.ttlMs('hour'), undefined)
    const before = Date.now()
    writer.set('hour', 1, { ttlMs: HOUR_MS })
    writer.set('forever', 1)
    writer.set('ephemeral', 1, { ephemeral: true })
    writer.set('brief', 1, { ttlMs: 1 })
    await until(
      () => ['hour', 'forever', 'ephemeral'].every((key) => reader.has(key)) && !writer.has('brief'),
    )
    const first = reader.ttlMs('hour') ?? 0
    t.true(first <= HOUR_MS && first >= HOUR_MS - (Date.now() - before) - 1)
    await until(() => (reader.ttlMs('hour') ?? 0) < first)
    t.deepEqual([reader.ttlMs('forever'), reader.ttlMs('ephemeral')], [Infinity, Infinity])
    writer.delete('forever')
    t.deepEqual([writer.ttlMs('brief'), writer.ttlMs('forever')], [undefined, undefined])
  }
})

test('keys and entries page through a state, and never leave their namespace', async (t) => {
  await using a = await Cluster.start()
  const states = [a.state, a.namespace('m').state, a.namespace('n').state]
  // The last two sort differently in UTF-16.
  const keys = [...Array.from({ length: 2_500 }, (_, i) => `k/${1_000 + i}`), 'k/\uffff', 'k/😀']
  for (const [i, state] of states.entries()) for (const key of ['a', ...keys, 'z']) state.set(key, i)
  for (const [i, state] of states.entries()) {
    for (const limit of [97, 1_024, 1_251, 5_000]) {
      const paged: string[] = []
      for (let isFull = true; isFull;) {
        const page = state.keys({ prefix: 'k/', after: paged.at(-1), limit })
        t.is(page.length, Math.min(limit, keys.length - paged.length))
        paged.push(...page)
        isFull = page.length === limit
      }
      t.deepEqual(paged, keys)
    }
    t.deepEqual(state.entries({ after: 'k/😀' }), [['z', i]])
    t.deepEqual(state.entries({ after: '', limit: 1 }), [['a', i]])
    t.deepEqual(state.keys({ prefix: 'k/', after: 'b', limit: 1 }), ['k/1000'])
    t.deepEqual(state.keys({ after: 'z' }), [])
  }
  // The addon ends a page after a megabyte.
  for (let i = 0; i < 5; i++) a.state.set(`large/${i}`, 'x'.repeat(600_000))
  t.is(a.state.entries({ prefix: 'large/', limit: 3 }).length, 3)
  for (const options of [{ limit: 0 }, { limit: 1.5 }, { after: 1 }])
    t.throws(() => a.state.keys(options as never), { code: 'ERR_HEARSAY_ARGUMENT' })
})
