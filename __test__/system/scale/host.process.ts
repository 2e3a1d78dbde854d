// Runs many members in one process, and offers the calls of each by name.
import { randomBytes } from 'node:crypto'
import { nativeOf } from '../../../ts/addon/natives.ts'
import { cache } from '../../../ts/cache/index.ts'
import { Cluster, type ClusterOptions } from '../../../ts/index.ts'
import { HearsayStore } from '../../../ts/integrations/rate-limit.ts'
import { answer } from '../../support/calls.mjs'

/** Text of this length that does not compress well. */
const textOf = (bytes: number): string => randomBytes(bytes).toString('base64').slice(0, bytes)

/** Milliseconds on the monotonic clock that all processes of a machine share. */
const machineMs = (): number => Number(process.hrtime.bigint()) / 1e6

function coreCalls(cluster: Cluster) {
  const { state } = cluster
  const received: string[] = []
  let lostBroadcasts = 0
  cluster.subscribe('news', (text) => received.push(String(text)))
  cluster.on('lagged', ({ dropped }) => (lostBroadcasts += dropped))
  const reportedProblems = new Set<string>()
  cluster.on('problem', ({ code }) => reportedProblems.add(code))
  cluster.respond('length', (text) => String(text).length)
  return {
    ready: (members: number, timeoutMs: number) => cluster.ready({ members, timeoutMs }),
    size: () => cluster.size,
    suspects: () => cluster.metrics().members.suspect,
    problems: () => cluster.health().problems,
    reportedProblems: () => [...reportedProblems],
    metrics: () => cluster.metrics(),
    sentBytes() {
      const { datagramBytesSent, frameBytesSent } = cluster.metrics().socket
      return datagramBytesSent + frameBytesSent
    },
    write: (prefix: string, bytes: number) => void state.set(prefix + cluster.self.name, textOf(bytes)),
    countKeys: (prefix: string) => state.keys({ prefix }).length,
    read: (key: string) => state.get(key),
    request: (to: string, bytes: number, timeoutMs?: number) =>
      cluster.request(to, 'length', textOf(bytes), { timeoutMs }),
    async query() {
      let answers = 0
      for await (const { error } of cluster.query('length', '')) if (error === undefined) answers++
      return answers
    },
    broadcast: (prefix: string) => void cluster.broadcast('news', prefix + cluster.self.name),
    received: (prefix: string) => received.filter((text) => text.startsWith(prefix)),
    lostBroadcasts: () => lostBroadcasts,
    /** Holds a lock for one turn of the event loop, and returns when it was held. */
    lock: (key: string) =>
      cluster.lock(key, async ({ token }) => {
        const fromMs = machineMs()
        await new Promise(setImmediate)
        return { token, fromMs, untilMs: machineMs() }
      }),
    lockOwn: () => cluster.lock(cluster.self.name, ({ token }) => token),
    increment: (key: string) => state.update(key, (count = 0) => count + 1),
    cutOff: (addresses: string[]) => nativeOf(cluster).faultCut(addresses),
    heal: () => nativeOf(cluster).faultHeal(),
  }
}

/** The features in which any member may call any other. They open on first use. */
function pairCalls(cluster: Cluster) {
  const open = () => {
    const limiter = new HearsayStore(cluster)
    limiter.init({ windowMs: 3_600_000 })
    return { limiter, users: cache(cluster, 'users', { ttlMs: 3_600_000, load: () => textOf(100) }) }
  }
  let opened: ReturnType<typeof open> | undefined
  const features = () => (opened ??= open())
  return {
    openFeatures: () => void features(),
    cacheGet: (key: string) => features().users.get(key),
    cacheDelete: (key: string) => features().users.delete(key),
    hit: async (key: string) => (await features().limiter.increment(key)).totalHits,
  }
}

export type Calls = ReturnType<typeof coreCalls> & ReturnType<typeof pairCalls>

const members = new Map<number, Calls>()

answer({
  async start(index: number, options: ClusterOptions, timeoutMs: number) {
    // Without a logger, each member would print each of its problems.
    const cluster = await Cluster.start({ ...options, logger: {} })
    members.set(index, { ...coreCalls(cluster), ...pairCalls(cluster) })
    await cluster.ready({ timeoutMs })
    return cluster.self.address
  },
  use: (indexes: number[], name: keyof Calls, args: unknown[]) =>
    Promise.all(indexes.map((index) => Reflect.apply((members.get(index) as Calls)[name], undefined, args))),
})
