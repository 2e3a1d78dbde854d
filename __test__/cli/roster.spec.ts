import { execFileSync } from 'node:child_process'
import test from 'ava'
import { flagForShell } from '../../ts/common/plain.ts'
import type { Cluster, Roster } from '../../ts/index.ts'
import { hostOf, State } from '../../ts/state/state.ts'
import { SPACES } from '../../ts/state/watchers.ts'
import { commandsOn } from '../support/backups.ts'
import { gate } from '../support/gate.ts'
import { ownerTable, summaryOf, untilSettled, withStorage } from '../support/roster.ts'
import { unix } from '../support/signals.ts'
import { createSteadyCluster, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

const nothing = () => {}

async function joinAll(clusters: Cluster[]) {
  const rosters = clusters.map((cluster) => cluster.roster('users'))
  await Promise.all(rosters.map((roster) => roster.join(nothing)))
  await untilSettled(rosters, clusters.map(({ self }) => self.name).join(' '))
  return rosters as [Roster, Roster]
}

test.serial('ring --roster shows a roster, removes a member and forgets it', async (t) => {
  await using tc = await createSteadyCluster(3, withStorage(t))
  await settleVoters(tc.clusters)
  const [a, b] = await joinAll(tc.clusters.slice(0, 2))
  const run = await commandsOn(tc.clusters[2] as Cluster)
  const ring = (...words: string[]) => run(['ring', '--roster', 'users', ...words])
  t.regex(
    (await ring()).stdout,
    /^MEMBER +ZONE +WEIGHT +STATUS +LIVE\nm0 +1 +active +yes\nm1 +1 +active +yes\n$/,
  )
  t.like(JSON.parse((await ring('a/b', '--owners', '1', '--json')).stdout), {
    owners: a.owners('a/b', 1),
    version: a.version,
  })

  const copied = gate()
  await a.join(() => copied.opened)
  t.regex((await ring('--remove', 'm1')).stdout, /m0 +1 +active, filling +yes\nm1 +1 +leaving +yes/)
  t.regex((await ring('key')).stdout, /OWNER +NEXT OWNER\n1 +m[01] +m0\n2 +m[01] *\n$/)
  copied.open()
  await untilSettled([a, b], 'm0')
  const { message } = await t.throwsAsync(b.join(nothing))
  t.is((await run(message.split('run: hearsay ')[1]?.split(' ') ?? [])).code, 0)
  t.deepEqual(
    ["it's", '-a', 'a'.repeat(200)].map((name) => flagForShell('forget', name)),
    ["--forget 'it'\\''s'", "--forget='-a'", `--forget ${'a'.repeat(200)}`],
  )
  await t.notThrowsAsync(b.join(nothing))

  for (const [words, code, message] of [
    [['--roster', 'typo'], 1, /no member has joined the roster 'typo'/],
    [['--roster', 'users', '--remove', 'typo'], 1, /has no member 'typo'/],
    [['--roster', 'users', '--remove', 'm0', '--forget', 'm1'], 2, /only one of/],
    [['--roster', 'users', '--zone-aware'], 2, /takes none of/],
    [['--remove', 'm0'], 2, /need --roster/],
  ] as const) {
    const told = await run(['ring', ...words])
    t.is(told.code, code)
    t.regex(told.stderr, message)
  }
})

test.serial('a restore never rewinds a roster, but repairs a malformed one', async (t) => {
  await using tc = await createSteadyCluster(3, withStorage(t))
  await settleVoters(tc.clusters)
  const [first] = tc.clusters as [Cluster]
  const run = await commandsOn(first)
  await joinAll(tc.clusters.slice(0, 2))
  const old = (await run(['backup', '-'])).stdout
  const [roster] = await joinAll(tc.clusters)
  const { version } = roster
  const restored = await run(['restore', '-', '--overwrite'], old)
  t.is(restored.code, 0)
  t.regex(restored.stderr, /rewinding a roster/)
  t.is(roster.version, version)

  const recent = (await run(['backup', '-'])).stdout
  t.like(JSON.parse((await run(['restore', '-', '--overwrite', '--json'], recent)).stdout), {
    changed: 0,
    skipped: 0,
  })
  for (const cluster of tc.clusters) cluster.on('error', nothing)
  new State({ ...hostOf(first.state), space: `${SPACES}hearsay/rosters\0` }).set('users\0', 5)
  await t.throwsAsync(roster.join(nothing), { code: 'ERR_HEARSAY_CODEC' })
  t.is((await run(['restore', '-', '--namespace', 'hearsay/rosters', '--overwrite'], recent)).code, 0)
  await roster.join(nothing)
  t.is(roster.version, version)
})

test.serial(
  'a roster that is restored to new directories keeps its owners, once all have filled',
  async (t) => {
    const options = withStorage(t)
    await using before = await createSteadyCluster(2, options)
    await settleVoters(before.clusters)
    const table = ownerTable((await joinAll(before.clusters))[0])
    const backup = (await (await commandsOn(before.clusters[0] as Cluster))(['backup', '-'])).stdout
    await before.stopAll()

    await using agent = await startSteadyMember({ name: 'agent' })
    t.is((await (await commandsOn(agent))(['restore', '-'], backup)).code, 0)
    const start = (name: string) => startSteadyMember({ name, seeds: [agent.self.address], ...options(name) })
    await using m0 = await start('m0')
    const fills = new Set<string>()
    await m0.roster('users').join(() => fills.add('m0'))
    await until(() => fills.size === 1)
    t.is(summaryOf(m0.roster('users')), 'm0:joining m1')
    await using m1 = await start('m1')
    await m1.roster('users').join(() => fills.add('m1'))
    await untilSettled([m0.roster('users'), m1.roster('users')], 'm0 m1')
    t.is(fills.size, 2)
    t.deepEqual(ownerTable(m1.roster('users')), table)
  },
)

unix('the remedy for a missing member works as printed, whatever the names', async (t) => {
  const options = withStorage(t)
  await using tc = await createSteadyCluster(3, (i) => ({ ...options(i), name: `db ${i}` }))
  await settleVoters(tc.clusters)
  const [first, second] = tc.clusters as [Cluster, Cluster]
  const rosters = [first, second].map((cluster) => cluster.roster("-a user's $rows")) as [Roster, Roster]
  for (const roster of rosters) await roster.join(nothing)
  await untilSettled(rosters, 'db 0 db 1')
  await second.leave()
  const remedy = () => first.health().problems.find(({ code }) => code === 'roster-member-missing')?.remedy
  await until(remedy)
  const script = `printf '%s\\n' ${remedy()?.split(': hearsay ')[1]}`
  const words = execFileSync('sh', ['-c', script], { encoding: 'utf8' }).trimEnd().split('\n')
  t.is((await (await commandsOn(first))(words)).code, 0)
  await untilSettled([rosters[0]], 'db 0')
  t.is(remedy(), undefined)
})
