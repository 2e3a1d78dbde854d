// Tests how locks resume from storage, and what an operator is told meanwhile.
import { cp, mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { forceLeaveWarning } from '../../ts/health/force-leave.ts'
import { Cluster, type Problem } from '../../ts/index.ts'
import { hearsay } from '../support/cli.ts'
import { extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'

extendLeases()

const NAMES = ['web-1', 'web-2', 'web-10']
const wait = { timeoutMs: 60_000 }
const problem = (cluster: Cluster, code: string): Problem | undefined =>
  cluster.health().problems.find((found) => found.code === code)

/** Returns a function that starts members. Each has the directory of its name, unless it is diskless. */
async function deployment(
  t: ExecutionContext,
  { diskless, bootstrap }: { diskless?: string; bootstrap?: 'manual' | undefined } = {},
): Promise<(names: string[]) => Promise<Cluster[]>> {
  const directory = await mkdtemp(join(tmpdir(), 'hearsay-test-'))
  const started: Cluster[] = []
  t.teardown(async () => {
    await Promise.all(started.map((cluster) => cluster.stop()))
    await rm(directory, { recursive: true, force: true })
  })
  return async (names) => {
    const members: Cluster[] = []
    for (const name of names) {
      const seeds = members.slice(0, 1).map((seed) => seed.self.address)
      const storage = name === diskless ? undefined : { path: join(directory, name) }
      const member = await Cluster.start({
        failureDetector: { patienceMs: 30_000 },
        name,
        seeds,
        bind: '127.0.0.1:0',
        storage,
        locks: { bootstrap },
        logger: {},
      })
      members.push(member)
      started.push(member)
    }
    await Promise.all(members.map((member) => member.ready({ members: names.length, ...wait })))
    return members
  }
}

async function lockWithAllVoters(members: Cluster[]): Promise<number> {
  const [first] = members as [Cluster]
  await first.lock('job', () => {}, wait)
  await until(() => members.every((member) => member.voters().length === members.length))
  return first.lock('job', ({ token }) => token, wait)
}

async function leaveInTurn(members: Cluster[]): Promise<void> {
  for (const member of members) await member.leave({ timeoutMs: 20_000 })
}

test('locks resume without an operator once all directories are back', async (t) => {
  const start = await deployment(t)
  const before = await start(NAMES)
  const token = await lockWithAllVoters(before)
  t.is(problem(before[0] as Cluster, 'voters-without-storage'), undefined)
  await leaveInTurn(before)
  const [first] = (await start(NAMES)) as [Cluster]
  t.true((await first.lock('job', (held) => held.token, wait)) > token)
  t.is(problem(first, 'no-lock-quorum'), undefined)
})

test('health names the voter whose directory is missing, and a command that works', async (t) => {
  const start = await deployment(t)
  const before = await start(NAMES)
  await lockWithAllVoters(before)
  await leaveInTurn(before)
  const [first] = (await start(NAMES.slice(0, 2))) as [Cluster]
  // The answers change while the two members merge and learn of each other's directories.
  let waits: Problem[] = []
  await until(() => {
    waits = first.health().problems.filter(({ code }) => code === 'no-lock-quorum')
    return waits.length === 1 && waits[0]?.member === 'web-10'
  })
  const command = waits[0]?.remedy.split(': hearsay ').at(-1) ?? ''
  t.is(command, 'force-leave --yes web-10')
  const refusal = (): Promise<string> =>
    first.lock('job', () => t.fail('granted'), { timeoutMs: 200 }).catch(({ message }) => message)
  await until(async () => /last voters: web-10;.*`hearsay force-leave --yes web-10`$/.test(await refusal()))
  await until(() => forceLeaveWarning(first, 'web-10')?.endsWith('two holders'))
  t.is(forceLeaveWarning(first, 'web-1'), null)
  t.regex(waits[0]?.remedy ?? '', /a copy or a restored backup does not count/)

  const env = { HEARSAY_HTTP: (await first.listen({ port: 0 })).url }
  const { code, stderr } = await hearsay(command.split(' '), env)
  t.is(code, 0, stderr)
  t.is(await first.lock('job', () => 'granted', wait), 'granted')
})

test('health does not tell a member with a copied directory to reconnect itself', async (t) => {
  const path = await mkdtemp(join(tmpdir(), 'hearsay-test-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  const start = (directory: string) =>
    Cluster.start({ name: 'api', storage: { path: join(path, directory) }, logger: {} })
  await using before = await start('original')
  await lockWithAllVoters([before])
  await leaveInTurn([before])
  await cp(join(path, 'original'), join(path, 'copy'), { recursive: true })
  await using copy = await start('copy')
  await until(() => problem(copy, 'no-lock-quorum')?.member === 'api')
  t.regex(
    problem(copy, 'no-lock-quorum')?.remedy ?? '',
    /^Restart api with its original storage directory.* Only if its earlier process has stopped/,
  )
})

test('a repeated manual bootstrap does not override a missing directory', async (t) => {
  const start = await deployment(t, { bootstrap: 'manual' })
  const before = await start(NAMES)
  await before[0]?.bootstrapLocks(wait)
  await lockWithAllVoters(before)
  await leaveInTurn(before)
  const [first] = (await start(NAMES.slice(0, 2))) as [Cluster]
  await until(() => problem(first, 'no-lock-quorum')?.member === 'web-10')
  const env = { HEARSAY_HTTP: (await first.listen({ port: 0 })).url }
  const repeated = await hearsay(['bootstrap-locks'], env)
  t.is(repeated.code, 1)
  t.regex(repeated.stderr, /last voters: web-10;.*`hearsay force-leave --yes web-10`/)
  // Only a rejection that does not wait can end a call without a deadline.
  await t.throwsAsync(first.bootstrapLocks({ timeoutMs: 2 ** 31 - 1 }), {
    code: 'ERR_HEARSAY_NO_QUORUM',
    message: /bootstrapped before, so nothing was changed/,
  })
})

test('a server with storage resumes without the worker that outlived it, and had none', async (t) => {
  const start = await deployment(t, { diskless: 'worker' })
  const before = await start(['server', 'worker'])
  const token = await lockWithAllVoters(before)
  await leaveInTurn(before)
  const [server] = (await start(['server'])) as [Cluster]
  t.true((await server.lock('job', (held) => held.token, wait)) > token)
})

test('a member with storage warns of a voter without it, and names both remedies', async (t) => {
  const members = await (await deployment(t, { diskless: 'web-2' }))(NAMES)
  await lockWithAllVoters(members)
  const [first, diskless] = members as [Cluster, Cluster]
  await until(() => problem(first, 'voters-without-storage'))
  const found = problem(first, 'voters-without-storage')
  t.like(found, { severity: 'warning', evidence: { detail: 'web-2' } })
  t.regex(found?.remedy ?? '', /`storage`.*voter: false/)
  t.is(problem(diskless, 'voters-without-storage'), undefined)
})

test('the warning of forceLeave does not find a name within another', (t) => {
  const detail = 'a majority of the members must answer before the first lock; dead: web-10'
  const problems = [{ code: 'no-lock-quorum', evidence: { detail } }]
  const view = {
    health: () => ({ problems }),
    member: (name: string) => ({ liveness: name === 'web-10' ? 'dead' : 'alive' }),
    phi: () => 0,
    voters: () => [],
  } as unknown as Cluster
  t.is(forceLeaveWarning(view, 'web-1'), null)
  t.regex(forceLeaveWarning(view, 'web-10') ?? '', /two holders/)
})
