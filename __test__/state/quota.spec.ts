import test from 'ava'
import { beyondQuota } from '../../ts/addon/natives.js'
import type { Cluster } from '../../ts/index.js'
import { createTestCluster } from '../../ts/testing.js'

const QUOTA = { code: 'ERR_HEARSAY_QUOTA' }
const problems = (cluster: Cluster, code: string) =>
  cluster.health().problems.filter((one) => one.code === code)

test('a quota stops only its own namespace from growing, and health says so', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { state } = a.namespace('drafts', { quota: { entriesMax: 2 } })
  t.is(a.namespace('drafts').state, state)
  state.set('1', 1)
  state.set('2', 1)
  t.deepEqual(problems(a, 'quota-reached'), [])
  t.throws(() => state.set('3', 1), {
    ...QUOTA,
    message: /quota\.entriesMax \(2\) of the namespace 'drafts'/,
  })
  t.false(state.has('3'))
  t.like(problems(a, 'quota-reached'), [
    { severity: 'warning', evidence: { detail: 'drafts', entries: 2, entriesMax: 2 } },
  ])
  t.true(a.health().healthy)
  a.state.set('own', 1)
  a.namespace('other').state.set('3', 1)

  b.namespace('drafts').state.set('merged', 1)
  await b.namespace('drafts').state.spread('merged', { others: 1, timeoutMs: 60_000 })
  beyondQuota(a, () => state.set('mark', 1))
  t.deepEqual(state.keys(), ['1', '2', 'mark', 'merged'])
  t.throws(() => state.set('3', 1), QUOTA)
  for (const key of ['1', 'mark', 'merged']) t.true(state.delete(key))
  t.deepEqual(problems(a, 'quota-reached'), [])

  a.namespace('drafts', { quota: { bytesMax: 1_000 } })
  t.throws(() => state.set('3', 'x'.repeat(1_000)), { ...QUOTA, message: /bytesMax/ })
  a.namespace('drafts', { quota: {} })
  state.set('3', 'x'.repeat(1_000))
  t.throws(() => a.namespace('drafts', { quota: { entriesMax: 0 } }), { code: 'ERR_HEARSAY_OPTION' })
})

test('without a quota a namespace can fill the store, and health names it', async (t) => {
  await using tc = await createTestCluster(1, { limits: { entriesMax: 10 } })
  const [cluster] = tc.clusters as [Cluster]
  cluster.namespace('small').state.set('1', 1)
  for (let n = 0; n < 9; n++) cluster.namespace('large').state.set(`${n}`, 1)
  t.throws(() => cluster.state.set('own', 1), { code: 'ERR_HEARSAY_STORE_FULL' })
  t.regex(problems(cluster, 'store-full')[0]?.message ?? '', /the namespace 'large' holds 9 keys/)
})
