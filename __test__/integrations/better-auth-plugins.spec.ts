import test from 'ava'
import { betterAuth } from 'better-auth'
import { memoryAdapter } from 'better-auth/adapters/memory'
import { type AuthStorage, hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { until } from '../support/until.ts'
import { untilAllVote } from '../support/voters.ts'

const WAIT = { timeoutMs: 60_000 }
const LIST = 'api-key:by-ref:ada'

type Fields = Record<string, unknown>

/** Imitates the storage calls of `@better-auth/api-key`. The deployment scenario runs the real plugin. */
function plugin(storage: AuthStorage) {
  const ids = async (): Promise<string[]> => JSON.parse((await storage.get(LIST)) ?? '[]')
  const read = async (key: string): Promise<Fields | null> =>
    JSON.parse((await storage.get(`api-key:${key}`)) ?? 'null')
  const write = async (record: Fields): Promise<void> => {
    for (const name of [record.key, `by-id:${record.id}`])
      await storage.set(`api-key:${name}`, JSON.stringify(record))
    await storage.set(LIST, JSON.stringify([...new Set([...(await ids()), record.id])]))
  }
  return {
    ids,
    read,
    write,
    create: (key: string, id = key) => write({ id, key, enabled: true, remaining: 10 }),
    async use(key: string): Promise<void> {
      const record = await read(key)
      await write({
        ...record,
        remaining: Number(record?.remaining) - 1,
        lastRequest: new Date().toISOString(),
      })
    },
    async remove(key: string): Promise<void> {
      for (const name of [key, `by-id:${key}`]) await storage.delete(`api-key:${name}`)
      await storage.set(LIST, JSON.stringify((await ids()).filter((id) => id !== key)))
    },
  }
}

type Plugin = ReturnType<typeof plugin>

test('an API key stays deleted or disabled although the other side of a partition uses it', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters.map((cluster) => plugin(hearsayStorage(cluster))) as [Plugin, Plugin]
  const keys = ['deleted', 'disabled', 'kept']
  for (const key of keys) await a.create(key)
  await tc.converged(WAIT)
  tc.partition([0], [1])
  await a.remove('deleted')
  await a.write({ ...(await a.read('disabled')), enabled: false })
  await a.create('new')
  for (const key of keys) await b.use(key)
  tc.heal()
  await tc.converged(WAIT)
  for (const server of [a, b]) {
    t.is(await server.read('deleted'), null)
    t.is(await server.read('by-id:deleted'), null)
    t.like(await server.read('disabled'), { enabled: false })
    t.like(await server.read('kept'), { enabled: true, remaining: 9 })
    t.deepEqual(await server.ids(), ['disabled', 'kept', 'new'])
  }
})

test('a request in progress cannot restore a deleted API key, even when the quota is full', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters
  const server = plugin(hearsayStorage(cluster as never, { quota: { entriesMax: 3 } }))
  await server.create('key')
  const record = (await server.read('key')) as Fields
  await server.remove('key')
  await server.write(record)
  t.is(await server.read('key'), null)

  cluster?.namespace('better-auth', { quota: { entriesMax: 100 } })
  await server.create('key', 'another ID')
  t.like(await server.read('key'), { id: 'another ID' })
})

test('a deleted API key that was updated across a partition is purged after the heal', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters.map((cluster) => plugin(hearsayStorage(cluster))) as [Plugin, Plugin]
  await a.create('key')
  await tc.converged(WAIT)
  tc.partition([0], [1])
  await a.remove('key')
  await b.write({ ...(await b.read('key')), name: 'renamed' })
  tc.heal()
  // Only the owner's list remains.
  const values = () =>
    tc.clusters.map((one) => one.namespace('better-auth').state.keys({ prefix: '=' }).length)
  await until(() => values().join() === '1,1')
  t.is(await b.read('key'), null)
})

test('a consumed verification stays consumed although a partitioned server extends it', async (t) => {
  await using tc = await createTestCluster(3)
  const database = memoryAdapter({ user: [], session: [], account: [], verification: [] })
  const adapters = await Promise.all(
    tc.clusters.map(async (cluster) => {
      const secondaryStorage = hearsayStorage(cluster)
      const options = { baseURL: 'http://localhost', secret: 'a secret for this test alone, 0123456789' }
      const auth = betterAuth({ ...options, database, secondaryStorage, telemetry: { enabled: false } })
      return (await auth.$context).internalAdapter
    }),
  )
  const [a, b] = adapters as [(typeof adapters)[0], (typeof adapters)[0]]
  const later = (minutes: number) => ({ expiresAt: new Date(Date.now() + minutes * 60_000) })
  await a.createVerificationValue({ identifier: 'otp', value: '123456', ...later(10) })
  await tc.converged(WAIT)
  await tc.clusters[0]?.lock('voters are chosen', () => {}, WAIT)
  await b.updateVerificationByIdentifier('otp', { value: '654321' })
  await tc.converged(WAIT)
  t.like(await a.findVerificationValue('otp'), { value: '654321' })

  await untilAllVote(tc.clusters)
  tc.partition([0, 2], [1])
  t.like(await a.consumeVerificationValue('otp'), { value: '654321' })
  // The email-otp plugin does this when it sends a code again.
  const extended = b.updateVerificationByIdentifier('otp', later(20)).catch(() => {})
  tc.heal()
  await extended
  await tc.converged(WAIT)
  for (const adapter of adapters) t.falsy(await adapter.findVerificationValue('otp'))
})
