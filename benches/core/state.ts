import { keysOf, type Library, type Row, ratesOf, scatter } from './measure.ts'

const KEYS = keysOf('flags/', 1_000)
/** 100 bytes as JSON. */
const VALUE = { on: true, ratio: 0.25, owners: ['api-1', 'api-2'], note: 'x'.repeat(39) }

interface Store {
  get(key: string): unknown
  has(key: string): boolean
  set(key: string, value: unknown): unknown
}

function jsonMap(): Store {
  const map = new Map<string, string>()
  return {
    get: (key) => JSON.parse(map.get(key) as string),
    has: (key) => map.has(key),
    set: (key, value) => map.set(key, JSON.stringify(value)),
  }
}

/** Measures local calls of the state on a member without peers. */
export async function stateRows(libraries: readonly Library[]): Promise<Row[]> {
  const clusters = await Promise.all(libraries.map(({ Cluster }) => Cluster.start()))
  const stores: Store[] = [jsonMap(), ...clusters.map(({ state }) => state)]
  for (const store of stores) for (const key of KEYS) store.set(key, VALUE)
  const next = scatter(KEYS)
  const row = async (title: string, limit: string, use: (store: Store) => unknown): Promise<Row> => {
    const [limitRate = 0, ...rates] = await ratesOf(
      title,
      stores.map((store) => () => use(store)),
    )
    return { title, rates, limit, limitRate }
  }
  const rows = [
    await row('`state.get`', '`Map` and `JSON.parse`', (store) => store.get(next())),
    await row('`state.has`', '`Map`', (store) => store.has(next())),
    await row('`state.set`', '`Map` and `JSON.stringify`', (store) => store.set(next(), VALUE)),
  ]
  await Promise.all(clusters.map((cluster) => cluster.stop()))
  return rows
}
