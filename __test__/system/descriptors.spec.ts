import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import ava, { type ExecutionContext } from 'ava'
import type { Cluster, Problem } from '../../ts/index.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'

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

/** Callers without a stream are answered by datagram. Repeating the calls keeps all streams open. */
const callFrom = (callers: readonly Cluster[]) =>
  Promise.all(callers.map((cluster) => cluster.request('limited', 'ping', 0, { timeoutMs: 60_000 })))

async function keepCalling(callers: readonly Cluster[], forMs: number): Promise<void> {
  for (const end = performance.now() + forMs; performance.now() < end; await sleep(100))
    await callFrom(callers)
}

async function exhaustDescriptors(callers: readonly Cluster[], limited: MemberProcess): Promise<void> {
  const members = callers.length + 1
  await Promise.all(callers.map((cluster) => cluster.waitFor({ members, timeoutMs: 60_000 })))
  await until(async () => (await callFrom(callers)) && shortageOf(limited))
}

const untilReplicated = (callers: readonly Cluster[]) =>
  until(async () => (await callFrom(callers)) && callers.every(({ state }) => state.has('large')))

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
  await exhaustDescriptors(members.clusters, limited)

  await limited.call('set', 'large', largeValue())
  await untilReplicated(members.clusters)
  t.deepEqual(new Set(await callFrom(members.clusters)), new Set(['pong']))
})

test('the reserved descriptors suffice for replication and for the liveness connections of new members', async (t) => {
  const patienceMs = 30_000
  // The first members open no liveness connections, so that all later ones must use the reserve.
  await using callers = await createPatientCluster(40, { failureDetector: { patienceMs, lines: false } })
  const limited = await startLimited(t, callers.clusters[0] as Cluster)
  await exhaustDescriptors(callers.clusters, limited)
  // The streams of the join close when they are idle, and message streams take their descriptors.
  await keepCalling(callers.clusters, 16_000)

  for (let i = 0; i < 20; i++) await callers.add({ failureDetector: { patienceMs, lines: true } })
  await keepCalling(callers.clusters, 5_000)

  await limited.call('set', 'large', largeValue())
  await t.notThrowsAsync(untilReplicated(callers.clusters))
})
