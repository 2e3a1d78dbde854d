import test from 'ava'
import { type Cache, cache, type Load } from '../../ts/cache/index.ts'
import type { Cluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'

/** True only if `A` and `B` are the same type. */
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false
const assertType = <T extends true>(): T | undefined => undefined

interface Plain {
  id: number
  tags?: readonly string[]
  next: Plain | null
}

interface User {
  name: string
  since: Date
  seen: readonly Date[]
}

class Repository<T> {
  readonly cache: Cache<T>
  constructor(cluster: Cluster, load: Load<T>) {
    this.cache = cache(cluster, 'x', { load })
  }
  find(id: string): Promise<T> {
    return this.cache.get(id)
  }
}

/** Never called. It exists for the type checker. */
async function typed(cluster: Cluster, plain: Plain, user: User): Promise<void> {
  // A JSON round trip does not change these types.
  const plains: Cache<Plain> = cache(cluster, 'plain', { load: () => plain })
  assertType<Same<Awaited<ReturnType<typeof plains.get>>, Plain>>()
  const named = cache<Plain>(cluster, 'plain', { load: async () => plain })
  assertType<Same<typeof named, Cache<Plain>>>()
  const anything = cache(cluster, 'any', { load: async () => JSON.parse('1') })
  // biome-ignore lint/suspicious/noExplicitAny: this is what is checked
  assertType<Same<typeof anything, Cache<any>>>()
  const unknowns = cache(cluster, 'unknown', { load: (): unknown => 1 })
  assertType<Same<typeof unknowns, Cache<unknown>>>()
  const repository = new Repository(cluster, () => plain)
  assertType<Same<Awaited<ReturnType<typeof repository.find>>, Plain>>()

  const users = cache(cluster, 'users', { ttlMs: 1_000, load: async () => user })
  const found = await users.get('1')
  assertType<Same<typeof found.since, string>>()
  assertType<Same<typeof found.seen, readonly string[]>>()
  // @ts-expect-error it is a string
  found.since.getTime()
  new Date(found.since)
  await users.set('1', user)
  await users.get('1', { load: () => user })

  // The compiler infers the result of a function with untyped parameters in a later pass.
  const byId = cache(cluster, 'users', { load: (id) => Promise.resolve({ ...user, name: id }) })
  assertType<Same<Awaited<ReturnType<typeof byId.get>>['since'], string>>()
  const tagged = cache(cluster, 'users', {
    async load(id, { tags }) {
      tags.push(id)
      return id === '' ? undefined : user
    },
  })
  assertType<Same<NonNullable<Awaited<ReturnType<typeof tagged.get>>>['since'], string>>()
  const plainById = cache(cluster, 'plain', { load: (_id) => plain })
  assertType<Same<typeof plainById, Cache<Plain>>>()
  const generic = <T>(find: (id: string) => T): Cache<T> => cache(cluster, 'x', { load: (id) => find(id) })
  generic(() => plain)

  // The same conversions apply without `load`.
  const sessions = cache<User>(cluster, 'sessions')
  await sessions.set('1', user)
  const session = await sessions.get('1')
  assertType<Same<NonNullable<typeof session>['since'], string>>()
  for await (const [, { since }] of sessions.entries()) assertType<Same<typeof since, string>>()
  assertType<Same<ReturnType<typeof cache<Plain>>, Cache<Plain | undefined>>>()
  const texts = cache<string>(cluster, 'texts', { ttlMs: 1_000 })
  assertType<Same<typeof texts, Cache<string | undefined>>>()
  for await (const [, text] of texts.entries()) assertType<Same<typeof text, string>>()
  const free = cache(cluster, 'free')
  assertType<Same<typeof free, Cache<unknown>>>()
  const later = <T>(): Promise<T | undefined> => cache<T>(cluster, 'later').get('1')
  await later<Plain>()
}

test('types of cached values are checked by tsc', (t) => {
  t.is(typeof typed, 'function')
})

type Json = string | number | boolean | null | Json[] | { [name: string]: Json }
interface Row {
  at: Date
  data: Json
}

test('recursive types, such as that of a JSON column, are preserved', async (t) => {
  await using tc = await createTestCluster(1)
  const cluster = tc.clusters[0] as Cluster
  const data: Json = { list: [1, { deep: null }] }
  const columns: Cache<Json> = cache(cluster, 'columns', { load: async (): Promise<Json> => data })
  t.deepEqual(await columns.get('a'), data)
  const rows = cache(cluster, 'rows', { load: async (): Promise<Row> => ({ at: new Date(0), data }) })
  const row: { at: string; data: Json } = await rows.get('a')
  t.deepEqual(row, { at: '1970-01-01T00:00:00.000Z', data })
})
