// Counts the packets, bytes, connections, descriptors and memory of each feature by cluster size, and prints the
// tables of docs/performance/benchmarks.md. Needs root on Linux, iproute2 and nftables.
//
//   npm run bench -- sizing [--members 5,20,100] [--built]
//
// The cluster is encrypted and has default options, with up to 25 members per process. Packets include TCP
// acknowledgements, and bytes include all headers. Use an idle machine, because delayed answers cause retries.
// - A call's traffic is the median of 11 calls on open connections. Each sample includes the next 300 ms, minus the
//   idle traffic of that time.
// - Idle traffic is the median of three 15 s windows, starting a minute after the features opened.
// - Descriptors and memory are the growth of the processes, divided by the number of members. Memory is resident
//   memory after garbage collection, without the free part of the JavaScript heap.
import { setTimeout as sleep } from 'node:timers/promises'
import { obstacle } from '../../__test__/system/netns/lab.mjs'
import { MeteredCluster, nameOf, SETTLE_MS, type Traffic } from '../../__test__/system/sizing/metered.ts'
import { type Call, callsOf } from '../regions/calls.ts'
import { integers, repeat, setUp, startTable } from '../runner.mjs'

const SAMPLES = 11
/** Time for the traffic that follows a call, such as replication and acknowledgements. */
const AFTER_CALL_MS = 300
const AFTER_WARM_UP_MS = 1_000
const IDLE_WINDOWS = 3
const IDLE_WINDOW_MS = 15_000

/** One column of each table: the cells by the names of their rows. */
interface Column {
  member: Map<string, string>
  cost: Map<string, string>
  connections: Map<string, string>
}

/** The packets and bytes per second of an idle cluster, and its connections. */
interface Idle {
  packets: number
  bytes: number
  connections: ReadonlyMap<string, number>
}

const median = (values: number[]): number =>
  values.toSorted((a, b) => a - b)[values.length >> 1] ?? Number.NaN
const whole = (value: number): string => Math.round(value).toLocaleString('en-US')

function allCallsOf(cluster: MeteredCluster): Record<string, Call> {
  const {
    '`request` to any member': _any,
    "`request` with `prefer: 'near'`": _near,
    ...calls
  } = callsOf(cluster)
  return {
    '`state.set`': (member, key) => cluster.on(member, 'set', key),
    '`request`': (member) => cluster.on(member, 'request', nameOf(0)),
    ...calls,
    'presence `add`': (member, key) => cluster.on(member, 'enter', key),
    'Socket.IO `emit` to an empty room': (member, key) => cluster.on(member, 'emitToRoom', key),
  }
}

async function measureMember(cluster: MeteredCluster, when: string, { member }: Column): Promise<void> {
  member.set(`TCP connections, ${when}`, whole((2 * cluster.connections().size) / cluster.members.length))
  member.set(`file descriptors, ${when}`, whole(cluster.descriptorsPerMember()))
  member.set(`memory in MB, ${when}`, ((await cluster.bytesPerMember()) / 1e6).toFixed(1))
}

async function measureIdle(cluster: MeteredCluster, when: string, column: Column): Promise<Idle> {
  const windows = await repeat(IDLE_WINDOWS, () => cluster.trafficOf(() => sleep(IDLE_WINDOW_MS)))
  const rate = (of: keyof Traffic): number => median(windows.map((window) => window[of] / window.seconds))
  column.member.set(`traffic in B/s, ${when}`, whole(rate('bytes') / cluster.members.length))
  await measureMember(cluster, when, column)
  return { packets: rate('packets'), bytes: rate('bytes'), connections: cluster.connections() }
}

async function measureCalls(cluster: MeteredCluster, idle: Idle, column: Column): Promise<void> {
  const caller = cluster.members.length - 1
  for (const [name, call] of Object.entries(allCallsOf(cluster))) {
    await call(caller, 'warm-up')
    await sleep(AFTER_WARM_UP_MS)
    const before = cluster.connections()
    const samples = await repeat(SAMPLES, (n) =>
      cluster.trafficOf(() => call(caller, `key${n}`).then(() => sleep(AFTER_CALL_MS))),
    )
    const net = (of: 'packets' | 'bytes'): number =>
      Math.max(0, median(samples.map((sample) => sample[of] - idle[of] * sample.seconds)))
    column.cost.set(name, `${whole(net('packets'))} / ${(net('bytes') / 1e3).toFixed(1)}`)
    const after = cluster.connections()
    const used = [...after].filter(
      ([addresses, bytes]) => !idle.connections.has(addresses) && bytes > (before.get(addresses) ?? 0),
    )
    // Members replace their liveness connections every few minutes, and each new one looks used.
    const replaced = [...idle.connections.keys()].filter((old) => before.has(old) && !after.has(old))
    column.connections.set(name, whole(Math.max(0, used.length - replaced.length)))
  }
}

async function measure(count: number): Promise<Column> {
  const column: Column = { member: new Map(), cost: new Map(), connections: new Map() }
  const cluster = new MeteredCluster()
  try {
    await cluster.start(count)
    await measureIdle(cluster, 'idle without features', column)
    await cluster.openFeatures()
    await measureMember(cluster, 'just after opening all features', column)
    await sleep(SETTLE_MS)
    await measureCalls(cluster, await measureIdle(cluster, 'idle with all features', column), column)
    await cluster.connectAllPairs()
    await measureMember(cluster, 'with all pairs connected', column)
    return column
  } finally {
    await cluster.stop()
  }
}

const why = obstacle()
if (why !== undefined) {
  console.error(`cannot create a network namespace: ${why}`)
  process.exit(1)
}
const { members: sizes = [5, 20, 100] } = (await setUp({ members: integers })).options
const columns: Column[] = []
for (const count of sizes) {
  console.error(`measuring ${count} members`)
  columns.push(await measure(count))
}
for (const [table, heading] of [
  ['cost', 'packets / kB for one call'],
  ['connections', `TCP connections for ${SAMPLES} calls`],
  ['member', 'per member'],
] as const) {
  const row = startTable(heading, ...sizes.map((count) => `${count} members`))
  for (const name of columns[0]?.[table].keys() ?? [])
    row(name, ...columns.map((column) => column[table].get(name) ?? ''))
  console.log()
}
