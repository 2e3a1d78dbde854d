// Calls whose cost can grow with the amount of stored data, beside the host library's own store or a baseline.
import { strictEqual } from 'node:assert'
import { promisify } from 'node:util'
import { Aedes } from 'aedes'
import { need, needConnectRedis } from '../messaging/kinds/need.mjs'
import { cache, counters, HearsayPersistence, HearsaySessions } from './library.ts'
import type { Contender, Resources, Task } from './measure.ts'
import { callEach, startMember, startRedis, times } from './setup.ts'

type Persistence = InstanceType<typeof HearsayPersistence>

/** Returns the persistence of a broker with hearsay, and that of a broker without. */
async function persistences(resources: Resources): Promise<Persistence[]> {
  const persistence = new HearsayPersistence(await startMember(resources))
  const brokers = await Promise.all([Aedes.createBroker({ persistence }), Aedes.createBroker()])
  return brokers.map((broker) =>
    Reflect.get(
      resources.add(broker, () => broker.close()),
      'persistence',
    ),
  )
}

const pair = async (contenders: Promise<Contender>[]) =>
  (await Promise.all(contenders)) as [Contender, Contender]

const retained: Task = {
  title: '100 wildcard lookups among N retained MQTT messages',
  baseline: 'aedes',
  size: 1_000,
  async open(size, resources) {
    const open = async (persistence: Persistence): Promise<Contender> => {
      const payload = Buffer.alloc(100)
      await times(size, (id) => persistence.storeRetained({ topic: `device/${id}/status`, payload }))
      const lookUp = async (id: number): Promise<void> =>
        strictEqual((await persistence.createRetainedStreamCombi([`device/${id}/#`]).toArray()).length, 1)
      return { run: () => times(100, lookUp) }
    }
    return pair((await persistences(resources)).map(open))
  },
}

const wills: Task = {
  title: 'a sweep of N MQTT wills',
  baseline: 'aedes',
  size: 3_000,
  async open(size, resources) {
    const open = async (persistence: Persistence): Promise<Contender> => {
      const payload = Buffer.alloc(100)
      await times(size, (id) => persistence.putWill({ id: `${id}` }, { topic: `gone/${id}`, payload }))
      const brokers = { [persistence.broker?.id ?? '']: Date.now() }
      return { run: async () => strictEqual((await persistence.streamWill(brokers).toArray()).length, 0) }
    }
    return pair((await persistences(resources)).map(open))
  },
}

const sessionScan = (call: 'length' | 'all' | 'clear'): Task => ({
  title: `${call} of N sessions`,
  baseline: 'connect-redis',
  size: 3_000,
  async open(size, resources) {
    const open = async (store: InstanceType<typeof HearsaySessions>): Promise<Contender> => {
      const set = promisify((sid: string, session: object, done: (error?: unknown) => void) =>
        store.set(sid, session, done),
      )
      const cookie = { originalMaxAge: 3_600_000, expires: new Date(Date.now() + 3_600_000) }
      const fill = () => callEach([store], size, (_, user) => set(crypto.randomUUID(), { cookie, user }))
      const run = promisify(store[call]).bind(store)
      if (call === 'clear') return { run, prepare: fill }
      await fill()
      return { run }
    }
    const { host, port } = await startRedis(resources)
    const client = resources.add(need('redis').createClient({ socket: { host, port } }), (one) =>
      one.destroy(),
    )
    const onRedis = new (needConnectRedis().RedisStore)({ client: await client.connect() })
    return pair([new HearsaySessions(await startMember(resources)), onRedis].map(open))
  },
})

const counterEntries: Task = {
  title: 'entries() of N counters',
  baseline: 'state.entries()',
  size: 10_000,
  async open(size, resources) {
    const cluster = await startMember(resources)
    const views = counters(cluster, 'views')
    await times(size, (page) => {
      views.add(`/page/${page}`)
      cluster.state.set(`/page/${page}`, 1)
    })
    views.flush()
    return [
      { run: () => strictEqual(views.entries().length, size) },
      { run: () => strictEqual(cluster.state.entries().length, size) },
    ]
  },
}

const awaitsDuringLoads: Task = {
  title: '100,000 awaits while N caches load',
  baseline: 'no load',
  size: 1,
  async open(size, resources) {
    const cluster = await startMember(resources)
    const caches = Array.from({ length: size }, (_, n) => cache(cluster, `table-${n}`))
    const awaitMany = () => times(100_000, async () => {})
    let [finish, loads] = [Promise.withResolvers<undefined>(), [] as Promise<unknown>[]]
    const startLoads = () =>
      times(size, (n) => {
        const started = Promise.withResolvers<void>()
        const load = (): Promise<undefined> => {
          started.resolve()
          return finish.promise
        }
        loads.push((caches[n] as (typeof caches)[number]).get(crypto.randomUUID(), { load }))
        return started.promise
      })
    const finishLoads = async (): Promise<void> => {
      finish.resolve(undefined)
      await Promise.all(loads)
      ;[finish, loads] = [Promise.withResolvers(), []]
    }
    return [
      { prepare: startLoads, run: awaitMany },
      { prepare: finishLoads, run: awaitMany },
    ]
  },
}

export const TASKS: Record<string, Task> = {
  retained,
  wills,
  'sessions-length': sessionScan('length'),
  'sessions-all': sessionScan('all'),
  'sessions-clear': sessionScan('clear'),
  counters: counterEntries,
  awaits: awaitsDuringLoads,
}
