// Runs the code example of docs/guides/idempotency.md.
import { createHash, randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

type Response = { status: number; body?: unknown }
type Idempotent = (tenant: string, key: unknown, request: string, work: () => unknown) => Promise<Response>

const page = readFileSync(new URL('../../docs/guides/idempotency.md', import.meta.url), 'utf8')
const listing = (/```js\r?\n(.*?)```/s.exec(page)?.[1] ?? '').replace(/^import .*|^export /gm, '')
const load = new Function('cluster', 'createHash', 'randomUUID', `${listing}; return idempotent`)
const recipeOn = (cluster: Cluster): Idempotent => load(cluster, createHash, randomUUID)

test('the idempotency recipe runs concurrent retries once, and replays the response after its member has left', async (t) => {
  await using tc = await createSteadyCluster(3)
  const servers = tc.clusters.map(recipeOn)
  const finish = Promise.withResolvers<void>()
  const [ranOn, responses]: [number[], Response[]] = [[], []]
  const calls = [...servers, ...servers].map(async (serve, i) => {
    const response = await serve('acme', 'k', 'POST /orders', async () => {
      ranOn.push(i % 3)
      await finish.promise
      return { status: 201, body: { order: 7 } }
    })
    responses.push(response)
  })
  await until(() => responses.length === 5)
  finish.resolve()
  await Promise.all(calls)
  t.deepEqual(
    responses.map(({ status }) => status),
    [409, 409, 409, 409, 409, 201],
  )
  t.is(ranOn.length, 1)

  const [winner = 0] = ranOn
  await tc.clusters[winner]?.leave()
  const survivor = tc.clusters[(winner + 1) % 3] as Cluster
  const serve = recipeOn(survivor)
  const never = () => t.fail('the work ran again')
  t.deepEqual(await serve('acme', 'k', 'POST /orders', never), { status: 201, body: { order: 7 } })
  t.like(await serve('acme', 'k', 'POST /refunds', never), { status: 422 })
  t.deepEqual(await serve('other', 'k', 'POST /orders', () => ({ status: 200 })), { status: 200 })

  await t.throwsAsync(serve('acme', 'thrown', '', () => Promise.reject(new Error('unknown outcome'))))
  t.like(await serve('acme', 'thrown', '', never), { status: 409 })
  const { state } = survivor.namespace('idempotency')
  t.deepEqual(
    state.keys().map((key) => Number.isFinite(state.ttlMs(key))),
    [true, true, true],
  )
})

test('the idempotency recipe runs each request without a key, and has the documented capacity', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const serve = recipeOn(cluster)
  let orders = 0
  const order = () => ({ status: 201, body: { id: ++orders } })
  for (const key of [undefined, undefined, null, null, '', ''])
    await serve('acme', key, 'POST /orders', order)
  t.is(orders, 6)

  const response = await serve('acme', 'k', 'POST /orders', order)
  const { state } = cluster.namespace('idempotency')
  const live = cluster.metrics().store.bytes
  for (const key of state.keys()) state.delete(key)
  const overhead = live + cluster.metrics().store.bytes - JSON.stringify(response).length
  t.is(Math.round(overhead / 10) * 10, Number(/about (\d+) bytes plus its response/.exec(page)?.[1]))
})
