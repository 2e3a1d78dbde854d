// The event `split`: the first server loses the other two, while haproxy reaches all three.
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Health } from '../../../../ts/index.ts'
import type { Patience } from './api.ts'
import type { Counts } from './counts.ts'
import { FIRST_HOSTS, nameOf } from './network.ts'
import type { Servers } from './servers.ts'

const SPLIT_MS = 90_000
/** Users keep writing, so equal replicas can differ in a single sample. */
const SAMPLES = { count: 20, everyMs: 50 }

const getFromAll = <T>(servers: Servers, path: string): Promise<T[]> =>
  Promise.all(FIRST_HOSTS.map((host) => servers.admin<T>(host, path)))

async function agrees(servers: Servers): Promise<boolean> {
  if (servers.redis) return (await servers.redis.roles()).sort().join() === 'primary,replica'
  const infos = await getFromAll<{ root: string }>(servers, '/v1/info')
  return infos.every(({ root }) => typeof root === 'string' && root === infos[0]?.root)
}

/** Zero counts would prove nothing if the firewall had let the servers meet. */
async function assertSplit(servers: Servers): Promise<void> {
  if (servers.redis) return assert.deepEqual(await servers.redis.roles(), ['primary', 'primary'])
  const lists = await getFromAll<{ members: unknown[] }>(servers, '/v1/members?status=dead')
  assert.deepEqual(
    lists.slice(1).map(({ members }) => members.length),
    [1, 1],
  )
}

export async function split(servers: Servers, counts: Counts, patience: Patience): Promise<void> {
  servers.network.isolate(0)
  counts.detectedAt = performance.now() + patience.splitMs
  await sleep(SPLIT_MS)
  await assertSplit(servers)
  servers.network.heal()

  const healed = sleep(patience.healMs)
  await sleep(patience.healMs - SAMPLES.count * SAMPLES.everyMs)
  let hasAgreed = false
  for (let sample = 0; sample < SAMPLES.count && !hasAgreed; sample++) {
    const paced = sleep(SAMPLES.everyMs)
    hasAgreed = await agrees(servers)
    await paced
  }
  if (!hasAgreed) counts.fault('different state after the heal', 'no sample was equal on all servers')
  await healed
  const reports = servers.redis ? [] : await getFromAll<Health>(servers, '/v1/health')
  for (const host of FIRST_HOSTS)
    for (const reason of reports[host]?.reasons ?? [])
      counts.fault('errors after the heal', `${nameOf(host)}: ${reason}`)
}
