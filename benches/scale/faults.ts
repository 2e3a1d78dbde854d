// The faults of the scale benchmark. Each function resolves when the members have reached the expected state.
import { setTimeout as sleep } from 'node:timers/promises'
import { until } from '../../__test__/support/until.mjs'
import { type Deployment, WAIT_MAX_MS } from '../../__test__/system/scale/deployment.ts'
import { replicated } from '../../__test__/system/scale/workloads.ts'

export const STARVATION_MS = 20_000
/** A starved process runs for `RUN_MS` in each period, as under a CPU quota of a container. */
const PERIOD_MS = 2_000
const RUN_MS = 10
/** Members that write during a fault. */
const WRITERS = 10

/** Waits until all members at the same time count all running members as alive. */
async function allAlive(cluster: Deployment): Promise<void> {
  const probe = async (): Promise<true | string> => {
    const wrong = (await cluster.all('size')).filter((size) => size !== cluster.members.length)
    if (wrong.length > 0) return `${wrong.length} members count another size, such as ${wrong[0]}`
    const suspecting = (await cluster.all('suspects')).filter((suspects) => suspects > 0)
    return suspecting.length === 0 || `${suspecting.length} members have suspects`
  }
  await until('membership', WAIT_MAX_MS, probe, 250)
}

export async function kill(cluster: Deployment): Promise<void> {
  await cluster.killHost()
  await allAlive(cluster)
}

/** Splits the cluster in halves. Each half declares the other dead, and replicates its own writes. */
export async function partition(cluster: Deployment): Promise<void> {
  const { members, addresses } = cluster
  const halves = [members.slice(0, members.length / 2), members.slice(members.length / 2)]
  const otherAddresses = (half: number[]): string[] => addresses.filter((_, member) => !half.includes(member))
  await Promise.all(halves.map((half) => cluster.on(half, 'cutOff', otherAddresses(half))))
  for (const half of halves)
    await cluster.until('partition', half.length, (on) => cluster.on(on, 'size'), half)
  const writers = cluster.sample(WRITERS)
  await cluster.on(writers, 'write', 'partition/', 100)
  for (const half of halves) {
    const count = writers.filter((member) => half.includes(member)).length
    await cluster.until('replication', count, (on) => cluster.on(on, 'countKeys', 'partition/'), half)
  }
}

export async function heal(cluster: Deployment): Promise<void> {
  await cluster.all('heal')
  await allAlive(cluster)
  await replicated(cluster, 'partition/', cluster.sample(WRITERS).length)
}

/** Pauses the processes for most of the time, each in its own rhythm, while some members write. */
export async function starve(cluster: Deployment): Promise<void> {
  const endsAt = performance.now() + STARVATION_MS
  const throttled = cluster.hosts.map(async ({ child }, at) => {
    let pauseMs = (PERIOD_MS * (at + 1)) / cluster.hosts.length
    while (performance.now() < endsAt) {
      child.kill('SIGSTOP')
      await sleep(Math.min(pauseMs, endsAt - performance.now()))
      child.kill('SIGCONT')
      await sleep(RUN_MS)
      pauseMs = PERIOD_MS - RUN_MS
    }
  })
  await Promise.all([...throttled, cluster.on(cluster.sample(WRITERS), 'write', 'starved/', 100)])
}

export async function recover(cluster: Deployment): Promise<void> {
  await allAlive(cluster)
  await replicated(cluster, 'starved/', cluster.sample(WRITERS).length)
}
