// `node __test__/system/upgrade/write-fixtures.ts PACKAGE OUTPUT`: lets the release in the directory PACKAGE write
// the storage directories of three members, an earlier copy of one, and a backup. `__test__/state/stored-data.spec.ts` opens them,
// and needs their tombstones to have expired: run this under `faketime -f -2d`.

import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { cp, rm } from 'node:fs/promises'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import type { Cluster, RosterMember } from '../../../ts/index.ts'

const [directory, output] = process.argv.slice(2)
if (directory === undefined || output === undefined)
  throw new Error('usage: write-fixtures.ts PACKAGE OUTPUT')

const NAMES = ['a', 'b', 'c']
/** Restored members contact the saved addresses, so these are below the ports that tests use. */
const SEEDS = ['127.0.0.1:7961', '127.0.0.1:7962', '127.0.0.1:7963']
const FIFTY_YEARS_MS = 50 * 365 * 86_400_000
/** Time in which a member saves a change of its peers. */
const SAVED_WITHIN_MS = 3_000

const urlOf = (file: string): string => pathToFileURL(resolve(directory, 'dist', file)).href
const release: typeof import('../../../ts/index.ts') = await import(urlOf('index.js'))
const { counters } = await import(urlOf('counters/index.js'))
const { HearsaySessions } = await import(urlOf('integrations/express-session.js'))

/** Starts all members. Each takes an order number, and counts 10 views. */
const startAll = (): Promise<Cluster[]> =>
  Promise.all(
    NAMES.map(async (name, index) => {
      const [bind, storage] = [SEEDS[index] as string, { path: join(output, name) }]
      const member = await release.Cluster.start({ name, cluster: 'fixture', bind, seeds: SEEDS, storage })
      await member.ready({ members: NAMES.length })
      await member.state.update('orders', (count = 0) => Number(count) + 1)
      counters(member, 'views').add('home', 10)
      await sleep(2 * SAVED_WITHIN_MS)
      return member
    }),
  )

// A restart leaves the votes and IDs of two processes in each directory.
const first = await startAll()
// A writer's row covers the first of these values, and a key's row covers the second.
first[0]?.state.set('withdrawn', 1)
first[0]?.state.setDefault('withdrawn-default', 1)
await sleep(2 * SAVED_WITHIN_MS)
await Promise.all(first.map((member) => member.stop()))
await cp(join(output, 'a/hearsay.log'), join(output, 'a-before-deletes/hearsay.log'))
const [a, b, c] = (await startAll()) as [Cluster, Cluster, Cluster]

a.state.set('config', { limit: 10, text: 'größe' })
a.state.set('expiring', true, { ttlMs: FIFTY_YEARS_MS })
a.state.set('deleted', 1)
for (const key of ['deleted', 'withdrawn', 'withdrawn-default']) a.state.delete(key)
b.namespace('files', { codec: 'bytes' }).state.set('logo', Uint8Array.of(0, 255, 7))
const sessions = new HearsaySessions(c)
const cookie = { expires: new Date(Date.now() + FIFTY_YEARS_MS) }
for (const id of ['active', 'logged-out'])
  await promisify(sessions.set).call(sessions, id, { cookie, user: id })
await promisify(sessions.destroy).call(sessions, 'logged-out')
const running = new Set<string>()
for (const member of [a, b, c]) {
  await member.roster('users').join(() => {})
  member.leadEach('partitions', ['0', '1', '2'], async (key, { signal }) => {
    running.add(key)
    await once(signal, 'abort')
  })
}
const isActive = ({ status }: RosterMember): boolean => status === 'active'
while (running.size < 3 || !c.roster('users').members().every(isActive)) await sleep(100)
await sleep(SAVED_WITHIN_MS)

// Only the directory of `c` and the backup have the seventh order.
for (const member of [a, b]) await member.leave()
await c.state.update('orders', (count = 0) => Number(count) + 1)
const token = 'token-of-the-fixture'
const { url } = await c.listen({ port: 0, token, allowBackup: true })
const backup = [resolve(directory, 'dist/cli.cjs'), 'backup', join(output, 'state.backup'), '--http', url]
await promisify(execFile)(process.execPath, backup, { env: { ...process.env, HEARSAY_TOKEN: token } })
await c.leave()
for (const name of NAMES) await rm(join(output, name, 'hearsay.lock'))
