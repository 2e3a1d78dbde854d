import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { hearsay } from '../support/cli.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** Long enough for a busy machine. Passing tests never wait for it. */
const timeoutMs = 60_000

const names = (cluster: Cluster) => cluster.voters().map(({ name }) => name)

staggerTests()

test('every member, the HTTP API and hearsay locks list the voters with the coordinator first', async (t) => {
  await using members = await createSteadyCluster(3)
  const [a, b] = members.clusters as [Cluster, Cluster]
  const { url } = await a.listen({ port: 0 })
  t.deepEqual(a.voters(), [])
  t.notRegex((await hearsay(['locks', '--http', url])).stdout, /VOTER/)
  await b.updateTags({ zone: 'eu\u001b[2J' })
  await b.lock('job', () => {}, { timeoutMs })
  await until(() => members.clusters.every((cluster) => cluster.voters().length === 3))
  await until(() => a.member('m1')?.zone !== null)
  const voters = a.voters()
  t.deepEqual(names(a), ['m1', 'm0', 'm2'])
  const { id, name, address, zone } = b.self
  t.deepEqual(voters[0], {
    id,
    name,
    address,
    zone,
    host: voters[1]?.host,
    coordinator: true,
    status: 'alive',
  })
  t.like(voters[1], { zone: null, coordinator: false })
  t.regex(voters[1]?.host ?? '', process.platform === 'linux' ? /^[0-9a-f]{5}$/ : /^127\./)
  t.deepEqual(a.self.tags, {})
  t.deepEqual(JSON.parse((await hearsay(['locks', '--json', '--http', url])).stdout).voters, voters)
  const { stdout } = await hearsay(['locks', '--http', url])
  t.regex(
    stdout,
    /\n\nVOTER +ROLE +STATUS +ADDRESS +HOST +ZONE\nm1 +coordinator +alive .* eu\\u001b\[2J\nm0 +voter /,
  )
})

test('voters are rebalanced until each of three zones has one', async (t) => {
  await using members = await createSteadyCluster(5)
  const [a] = members.clusters as [Cluster]
  await a.lock('job', () => {}, { timeoutMs })
  await until(() => a.voters().length === 5)
  await Promise.all(members.clusters.map((cluster, n) => cluster.updateTags({ zone: [...'aaabc'][n] })))
  await until(() => members.clusters.every((cluster) => names(cluster).join() === 'm0,m3,m4'))
  for (const cluster of members.clusters)
    t.true(await cluster.lock('job', ({ valid }) => valid, { timeoutMs }))
})

test('a manual bootstrap on a member that declines to vote makes a peer the voter', async (t) => {
  await using a = await startSteadyMember({ locks: { bootstrap: 'manual' } })
  await using b = await startSteadyMember({
    seeds: [a.self.address],
    locks: { bootstrap: 'manual', voter: false },
  })
  await b.ready({ members: 2, timeoutMs })
  await b.bootstrapLocks({ timeoutMs })
  t.is(await b.state.update('n', () => 1, { timeoutMs }), 1)
  t.deepEqual(names(b), [a.self.name])
})
