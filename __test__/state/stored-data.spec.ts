// Opens storage directories and backups that earlier releases wrote with `__test__/system/upgrade/write-fixtures.ts`:
// commit 391822dd in format 1, and commits 32f04763, 696b889f, db5e3373, 37a6c6ef, 939345cd, 813efcb2, f6dd593a,
// ae346f84 and 647b9b280 in format 2.
// Never replace them by files of a later release.

import { once } from 'node:events'
import { cp, mkdtemp, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { hearsay } from '../support/cli.ts'
import { staggerTests } from '../support/stagger.ts'
import { extendLeases, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

const FIXTURES = fileURLToPath(new URL('fixtures', import.meta.url))
const RELEASES = {
  'format 1': 'format-1',
  'format 2': 'format-2',
  '696b889f': '696b889f',
  db5e3373: 'db5e3373',
  '37a6c6ef': '37a6c6ef',
  '939345cd': '939345cd',
  '813efcb2': '813efcb2',
  f6dd593a: 'f6dd593a',
  ae346f84: 'ae346f84',
  '647b9b280': '647b9b280',
}
type Release = keyof typeof RELEASES
const fixtureOf = (release: Release, name: string): string => join(FIXTURES, RELEASES[release], name)

/** Copies the directories of these members to one storage path, as if they had shared it. */
async function copyOf(t: ExecutionContext, release: Release, ...names: string[]): Promise<string> {
  const path = await mkdtemp(join(tmpdir(), 'hearsay-stored-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  for (const [index, name] of names.entries()) {
    await cp(fixtureOf(release, name), index === 0 ? path : join(path, String(index + 1)), {
      recursive: true,
    })
  }
  return path
}

const start = (name: string, path: string, seeds: string[] = []) =>
  Cluster.start({ name, cluster: 'fixture', storage: { path }, seeds, logger: {} })
const formatOf = async (path: string) => (await readFile(join(path, 'hearsay.log'))).readUInt32LE(8)
const nextOrder = (cluster: Cluster) =>
  cluster.state.update('orders', (count) => Number(count) + 1, { timeoutMs: 60_000 })

/** The directories are copies, so locks do not count the one of the last voter. */
async function giveUpLastVoter(cluster: Cluster): Promise<void> {
  const names = (code: string) =>
    cluster.health().problems.flatMap((problem) => (problem.code === code ? [problem.member] : []))
  await until(() => `${names('no-lock-quorum')}` === 'c' && names('updates-waiting').length === 0)
  await cluster.forceLeave('c')
}

async function assertData(t: ExecutionContext, cluster: Cluster, orders: number) {
  t.deepEqual(Object.fromEntries(cluster.state.entries()), {
    config: { limit: 10, text: 'größe' },
    expiring: true,
    orders,
  })
  t.true(Number.isFinite(cluster.state.ttlMs('expiring')))
  t.deepEqual(
    [...(cluster.namespace('files', { codec: 'bytes' }).state.get('logo') as Uint8Array)],
    [0, 255, 7],
  )
  t.is(counters(cluster, 'views').get('home'), 60)
  const sessions = new HearsaySessions(cluster)
  const get = promisify(sessions.get.bind(sessions))
  const session = await get('active')
  t.like(session, { user: 'active' })
  t.falsy(await new Promise((done) => sessions.set('logged-out', session as never, done)))
  t.is(await get('logged-out'), null)
}

extendLeases()
staggerTests()

for (const release of Object.keys(RELEASES) as Release[]) {
  test(`directories of the previous release open whole, and updates wait for the voter that they name (${release})`, async (t) => {
    const path = await copyOf(t, release, 'a')
    t.is(await formatOf(path), release === 'format 1' ? 1 : 2)
    await using a = await start('a', path)
    t.is(await formatOf(path), 2)
    await assertData(t, a, 6)
    await using _b = await start('b', await copyOf(t, release, 'b'), [a.self.address])
    const order = nextOrder(a)
    await until(() =>
      a.health().problems.some(({ code, member }) => code === 'updates-waiting' && member === 'c'),
    )
    await using c = await start('c', await copyOf(t, release, 'c'), [a.self.address])
    await giveUpLastVoter(a)
    t.is(await order, 8)
    await assertData(t, c, 8)
  })

  test(`directories of the previous release under one path are merged (${release})`, async (t) => {
    await using member = await start('a', await copyOf(t, release, 'a', 'b', 'c'))
    await assertData(t, member, 7)
    await giveUpLastVoter(member)
    t.is(await nextOrder(member), 8)
  })

  test(`a backup of the previous release is restored whole (${release})`, async (t) => {
    await using member = await Cluster.start({ cluster: 'fixture' })
    const token = 'token-of-the-restore'
    const { url } = await member.listen({ port: 0, token, allowBackup: true })
    const { code, stderr } = await hearsay(['restore', fixtureOf(release, 'state.backup'), '--http', url], {
      HEARSAY_TOKEN: token,
    })
    t.is(code, 0, stderr)
    await assertData(t, member, 7)
  })
}

test('a directory of db5e3373 keeps its record of deletes, also after a restart', async (t) => {
  const path = await copyOf(t, 'db5e3373', 'c')
  await (await start('c', path)).stop()
  await using spare = await start('a', await copyOf(t, 'db5e3373', 'a-before-deletes'))
  const withdrawn = (member: Cluster) => [...member.state.keys({ prefix: 'withdrawn' })]
  t.deepEqual(withdrawn(spare), ['withdrawn', 'withdrawn-default'])
  await using c = await start('c', path, [spare.self.address])
  await until(() => withdrawn(spare).length === 0)
  // A tombstone would have removed the values without this report.
  await until(() => spare.health().problems.some(({ code }) => code === 'entries-discarded'))
  await assertData(t, c, 7)
})

for (const release of ['ae346f84', '647b9b280'] as const) {
  test(`the directories keep their roster, and their \`leadEach\` job resumes (${release})`, async (t) => {
    await using a = await start('a', await copyOf(t, release, 'a'))
    await using b = await start('b', await copyOf(t, release, 'b'), [a.self.address])
    await using c = await start('c', await copyOf(t, release, 'c'), [a.self.address])
    const roster = c.roster('users')
    const { version } = roster
    await giveUpLastVoter(a)
    // A member that did not recognize its directory would change the roster, to copy its data again.
    for (const member of [a, b, c]) await member.roster('users').join(() => {}, PATIENT)
    t.deepEqual(
      roster.members().map(({ name, status }) => `${name} ${status}`),
      ['a active', 'b active', 'c active'],
    )
    t.deepEqual([roster.version, roster.next], [version, undefined])
    // The workers of the earlier processes must not keep their keys.
    const running = new Set<string>()
    b.leadEach('partitions', ['0', '1', '2'], async (key, { signal }) => {
      running.add(key)
      await once(signal, 'abort')
    })
    await until(() => running.size === 3)
  })
}
