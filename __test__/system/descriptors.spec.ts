import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import ava, { type ExecutionContext } from 'ava'
import type { Cluster, Problem } from '../../ts/index.js'
import { createPatientCluster } from '../support/cluster.js'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.js'

const test = process.platform === 'win32' ? ava.skip : ava
const FILES_MAX = 96
const largeValue = (): string => randomBytes(4_000).toString('base64')

/** Starts the member `limited` in a process that may open `FILES_MAX` descriptors. */
async function startLimited(t: ExecutionContext, seed: Cluster): Promise<MemberProcess> {
  const wrapper = ['sh', '-c', `ulimit -n ${FILES_MAX}; exec "$0" "$@"`]
  const limited = await MemberProcess.forTest(
    t,
    new URL('./descriptors.process.ts', import.meta.url),
    {},
    wrapper,
  )
  const failureDetector = { patienceMs: 30_000 }
  await limited.call('start', { name: 'limited', seeds: [seed.self.address], failureDetector })
  return limited
}

const shortageOf = async (member: MemberProcess): Promise<Problem | undefined> =>
  (await member.call<Problem[]>('problems')).find(({ code }) => code === 'out-of-descriptors')

test('a member without free descriptors says so, blames no port, and catches up afterwards', async (t) => {
  await using members = await createPatientCluster(1)
  const peer = members.clusters[0] as Cluster
  const limited = await startLimited(t, peer)
  const [received, reported]: [unknown[], string[]] = [[], []]
  peer.subscribe('news', (text) => received.push(text))
  peer.on('problem', ({ code }) => reported.push(code))
  await peer.waitFor({ members: 2 })

  await limited.call('openFiles')
  await limited.call('broadcast', 'delayed')
  peer.state.set('large', largeValue())
  await until(() => shortageOf(limited), { everyMs: 100 })
  t.like(await shortageOf(limited), { severity: 'error', evidence: { max: FILES_MAX } })
  // Failing connections count against a port after 4 s.
  await sleep(7_000)
  await limited.call('closeFiles')

  await until(async () => received.length > 0 && (await limited.call('has', 'large')), { everyMs: 100 })
  t.deepEqual(received, ['delayed'])
  const codes = [...reported, ...(await limited.call<string[]>('reported'))]
  t.deepEqual(
    codes.filter((code) => /^(tcp|out)-/.test(code)),
    ['out-of-descriptors'],
  )
})

test('callers cannot use up the descriptors that replication needs', async (t) => {
  await using members = await createPatientCluster(40)
  const limited = await startLimited(t, members.clusters[0] as Cluster)
  await Promise.all(members.clusters.map((cluster) => cluster.waitFor({ members: 41, timeoutMs: 60_000 })))
  // Callers without a stream are answered by datagram. Repeating the calls keeps all streams open.
  const callFromAll = () =>
    Promise.all(
      members.clusters.map((cluster) => cluster.request('limited', 'ping', 0, { timeoutMs: 60_000 })),
    )
  await until(async () => (await callFromAll()) && shortageOf(limited))

  await limited.call('set', 'large', largeValue())
  await until(async () => (await callFromAll()) && members.clusters.every(({ state }) => state.has('large')))
  t.deepEqual(new Set(await callFromAll()), new Set(['pong']))
})
