// Servers with a `leadEach` job and a roster, under load and in seeded operations. `HEARSAY_SIM_SEEDS=20` runs more seeds.
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import type { Cluster, Held, LeadingEach, RosterFill } from '../../ts/index.ts'
import { gate } from '../support/gate.ts'
import { KEYS, Store, untilSettled, withStorage } from '../support/roster.ts'
import { Scheduler } from '../support/scheduler.ts'
import { seeds } from '../support/seeded.ts'
import { createSteadyCluster, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

const INDEXES = [0, 1, 2, 3]
const PARTITIONS = Array.from({ length: 8 }, (_, index) => `p${index}`)
/** The load changes only these rows, so that it cannot repair a loss of the others. */
const HOT_KEYS = KEYS.slice(0, 16)

/** The batches that have run, as the offsets of each partition in order. */
type Batches = Map<string, number[]>

class Server {
  readonly cluster: Cluster
  readonly store: Store
  readonly job: LeadingEach
  /** The function of this partition hangs after its last batch, and ignores its signal. */
  hung: { partition: string; until: Promise<void> } | undefined
  /** Each `fill` first waits for this, and ignores its signal. */
  beforeFill: () => Promise<void> | undefined = () => undefined
  weight = 1

  constructor(cluster: Cluster, batches: Batches, disk?: Map<string, number>) {
    this.cluster = cluster
    this.store = new Store(cluster, disk)
    this.job = cluster.leadEach('orders', PARTITIONS, (key, lock) => this.#consume(key, lock, batches))
  }

  join(): Promise<void> {
    const fill: RosterFill = async (change) => {
      await this.beforeFill()
      await this.store.fill(change)
    }
    return this.store.roster.join(fill, { ...PATIENT, weight: this.weight })
  }

  async #consume(partition: string, lock: Held, batches: Batches): Promise<void> {
    const update = (change: (saved: unknown) => number) =>
      this.cluster.state.update(partition, change, { ...PATIENT, lock })
    let offset = await update((saved) => Number(saved ?? 0))
    while (!lock.signal.aborted) {
      await sleep(300)
      batches.get(partition)?.push(offset)
      const next = offset + 1
      offset = await update(() => next)
    }
    if (this.hung?.partition === partition) await this.hung.until
  }
}

async function startFleet(t: ExecutionContext) {
  const options = withStorage(t)
  const tc = await createSteadyCluster(INDEXES.length, options)
  t.teardown(() => tc.stopAll())
  await settleVoters(tc.clusters)
  const batches: Batches = new Map(PARTITIONS.map((partition) => [partition, []]))
  const servers = tc.clusters.map((cluster) => new Server(cluster, batches))
  const at = (index: number) => servers[index] as Server
  const disks = INDEXES.map(String)
  await Promise.all(servers.map((server) => server.join()))
  return {
    servers,
    batches,
    at,
    /** Starts a stopped server again. The caller joins the roster. */
    async restart(index: number, disk: 'kept' | 'empty'): Promise<Server> {
      const old = at(index)
      if (disk === 'empty') disks[index] += '-new'
      const cluster = await tc.restart(index, options(disks[index] as string))
      servers[index] = new Server(cluster, batches, disk === 'kept' ? old.store.disk : undefined)
      at(index).weight = old.weight
      return at(index)
    },
    untilRunning: (count: number) => until(() => servers.flatMap(({ job }) => job.keys).length === count),
    async settle(): Promise<void> {
      await untilSettled(
        servers.map(({ store }) => store.roster),
        'm0 m1 m2 m3',
      )
      await until(() => servers.every(({ job }) => job.keys.length === 2))
      await settleVoters(tc.clusters)
    },
  }
}

type Fleet = Awaited<ReturnType<typeof startFleet>>
type Operation = (fleet: Fleet, random: Scheduler, t: ExecutionContext) => Promise<void>

function shuffled<T>(items: readonly T[], random: Scheduler): T[] {
  const left = [...items]
  return items.flatMap(() => left.splice(random.pick(left.length), 1))
}

/** Makes one function of a server hang once it is aborted. Returns what lets it continue. */
function hangOne(server: Server, random: Scheduler): () => void {
  const { opened, open } = gate()
  server.hung = { partition: random.choose(server.job.keys), until: opened }
  return open
}

const OPERATIONS: Record<string, Operation> = {
  async 'shutdown under load'(fleet, random) {
    for (const index of shuffled(INDEXES, random).slice(0, 2)) {
      await sleep(random.upTo(300))
      await fleet.at(index).cluster.shutdown({ ...PATIENT, delayMs: 0 })
      await (await fleet.restart(index, 'kept')).join()
    }
  },
  async 'disks replaced in turn'(fleet, random) {
    const joins: Promise<void>[] = []
    for (const index of shuffled(INDEXES, random)) {
      await fleet.at(index).cluster.shutdown({ ...PATIENT, delayMs: 0 })
      const server = await fleet.restart(index, 'empty')
      const copyMs = random.between(200, 1_500)
      server.beforeFill = () => sleep(copyMs)
      joins.push(sleep(random.upTo(300)).then(() => server.join()))
      // Like a rolling update, this waits only for the readiness probe.
      await until(() => server.cluster.health().ready)
      server.beforeFill = () => undefined
    }
    await Promise.all(joins)
  },
  async 'a function that hangs in a handover'(fleet, random, t) {
    const server = random.choose(fleet.servers)
    const finish = hangOne(server, random)
    server.job.setKeys([])
    await fleet.untilRunning(PARTITIONS.length - 1)
    await sleep(random.upTo(500))
    t.false(fleet.servers.some(({ job }) => job.keys.includes(server.hung?.partition ?? '')))
    finish()
    await fleet.untilRunning(PARTITIONS.length)
    server.job.setKeys(PARTITIONS)
  },
  async 'a fill that hangs'(fleet, random, t) {
    const [server, changer] = [random.choose(fleet.servers), random.choose(fleet.servers)]
    const [begun, query] = [gate(), gate()]
    server.beforeFill = () => {
      begun.open()
      return query.opened
    }
    // The second change aborts the hung call.
    for (const weight of [2, 3]) {
      changer.weight = weight
      await changer.join()
      await begun.opened
      await sleep(random.upTo(500))
    }
    t.truthy(changer.store.roster.next)
    t.true(fleet.servers.every(({ cluster }) => cluster.health().ready))
    query.open()
  },
}

/** Reads and writes rows through all servers, and records each read that misses an acknowledged write. */
function startLoad(fleet: Fleet, acknowledged: Map<string, number>) {
  const load = { reads: 0, missed: [] as string[], isRunning: true }
  let value = 1
  async function run(index: number): Promise<void> {
    while (load.isRunning) {
      const [{ store }, next] = [fleet.at(index), ++value]
      const key = HOT_KEYS[next % HOT_KEYS.length] as string
      const before = acknowledged.get(key) ?? 0
      await sleep(50)
      try {
        // A server that has just started knows no owners yet.
        if (store.roster.version === 0) continue
        if ((await store.read(key)) < before) load.missed.push(key)
        load.reads++
        await store.write(key, next)
        acknowledged.set(key, Math.max(next, acknowledged.get(key) ?? 0))
      } catch {
        // A call can fail while a replica restarts or the roster changes, and then promises nothing.
      }
    }
  }
  for (const index of INDEXES) void run(index)
  return load
}

const { first, count } = seeds(1)
for (let seed = first; seed < first + count; seed++) {
  test.serial(
    `seed ${seed}: planned operations and hung functions lose no row and repeat no batch`,
    async (t) => {
      t.timeout(600_000)
      const random = new Scheduler(seed)
      const fleet = await startFleet(t)
      await fleet.settle()
      await Promise.all(KEYS.map((key) => fleet.at(0).store.write(key, 1)))
      const acknowledged = new Map(KEYS.map((key) => [key, 1]))
      const load = startLoad(fleet, acknowledged)
      t.teardown(() => {
        load.isRunning = false
      })
      for (const [name, operate] of shuffled(Object.entries(OPERATIONS), random)) {
        t.log(name)
        await operate(fleet, random, t)
        await fleet.settle()
        const { store } = random.choose(fleet.servers)
        const reads = [...acknowledged].map(async ([key, value]) =>
          (await store.read(key)) < value ? [key] : [],
        )
        load.missed.push(...(await Promise.all(reads)).flat())
        t.deepEqual(load.missed, [], name)
        for (const [partition, offsets] of fleet.batches)
          t.deepEqual(offsets, [...offsets.keys()], `${name}: ${partition}`)
      }
      t.true(load.reads > 0 && [...fleet.batches.values()].every((offsets) => offsets.length > 0))
    },
  )
}
