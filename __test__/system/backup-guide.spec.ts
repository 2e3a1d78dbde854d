// Runs the shell listings of docs/production/backup.md on an application with storage and encryption keys. Only the
// example's addresses, directory and date are replaced.
import { execFile, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import ava, { type ExecutionContext } from 'ava'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { scratch } from '../support/backups.ts'
import { main } from '../support/cli.ts'
import { freePort } from '../support/ports.mjs'
import { until } from '../support/until.ts'

const test = process.platform === 'win32' ? ava.serial.skip : ava.serial
const guide = readFileSync(new URL('../../docs/production/backup.md', import.meta.url), 'utf8')
const timeoutMs = 90_000
const freeAddress = async () => `127.0.0.1:${await freePort()}`

/** The shell listings of a section. A changed number of listings needs a change of this test. */
function listings(heading: string, count: number): string[] {
  const section = guide.split(/^## /m).find((text) => text.startsWith(`${heading}\n`)) ?? ''
  const found = [...section.matchAll(/```sh\n(.*?)```/gs)].map(([, text = '']) => text.trim())
  if (found.length !== count) throw new Error(`'${heading}' has ${found.length} listings`)
  return found
}

function sessions(member: Cluster, method: 'set' | 'get' | 'clear', ...args: unknown[]): Promise<unknown> {
  const store = new HearsaySessions(member)
  return Reflect.apply(promisify(store[method]), store, args)
}

const view = async (member: Cluster) => ({
  flags: member.state.entries({ prefix: 'flags/' }),
  catalog: String(member.state.get('catalog')).length,
  orders: await member.state.update('orders', (n) => n, { timeoutMs }),
  usage: counters(member, 'usage').entries(),
  session: await sessions(member, 'get', 'id'),
})

const SAVED = {
  flags: [['flags/beta', true]],
  catalog: 1_100_000,
  orders: 7,
  usage: [['calls', 300]],
  session: { cookie: {}, user: 1 },
}

/** Starts three members, takes a backup, and then changes and deletes some of their data. */
async function afterAccident(t: ExecutionContext) {
  const cwd = scratch(t)
  const bin = join(cwd, 'node_modules/.bin')
  mkdirSync(bin, { recursive: true })
  writeFileSync(join(bin, 'hearsay'), `#!/bin/sh\nexec '${process.execPath}' '${main}' "$@"\n`, {
    mode: 0o755,
  })
  const [key, token] = [randomBytes(32).toString('base64'), randomBytes(16).toString('hex')]
  writeFileSync(join(cwd, 'hearsay.keys'), `${key}\n`)
  const seeds = [await freeAddress(), await freeAddress(), await freeAddress()]
  const machines = seeds.map((_, at) => join(cwd, `machine-${at}`))
  const members: Cluster[] = []
  t.teardown(() => Promise.all(members.map((member) => member.stop())))
  const startMember = async (at: number, joined: string[]) => {
    const options = { cluster: 'shop', keys: [key], limits: { valueBytesMax: 4 << 20 }, logger: {} }
    const storage = { path: `${machines[at]}/hearsay` }
    const member = await Cluster.start({
      ...options,
      name: `api-${at}`,
      bind: seeds[at],
      seeds: joined,
      storage,
    })
    members[at] = member
    await member.ready({ timeoutMs })
    return member
  }
  const startAll = (joined: string[]) => Promise.all(seeds.map((_, at) => startMember(at, joined)))
  const [a, b] = (await startAll(seeds)) as [Cluster, Cluster]
  const { url } = await a.listen({ port: 0, token, allowBackup: true })
  const env = { ...process.env, PATH: `${bin}:${process.env.PATH}`, HEARSAY_HTTP: url, HEARSAY_TOKEN: token }
  const sh = (script = '') => {
    const file = readdirSync(cwd).find((name) => /^state-\d{4}-\d\d-\d\d\.backup$/.test(name))
    return promisify(execFile)('sh', ['-ec', script.replaceAll('state-2030-01-31.backup', `${file}`)], {
      cwd,
      env,
    })
  }

  a.state.set('flags/beta', true)
  a.state.set('catalog', 'x'.repeat(SAVED.catalog))
  await a.state.spread('catalog', { timeoutMs })
  await b.state.update('orders', () => 7, { timeoutMs })
  await sessions(a, 'set', 'id', SAVED.session)
  for (const member of members) counters(member, 'usage').add('calls', 100)
  await until(() => counters(a, 'usage').get('calls') === 300)
  await sh(listings('Take a backup', 1)[0])

  await b.state.update('orders', (n) => n + 1, { timeoutMs })
  a.state.delete('flags/beta')
  a.state.set('flags/new', true)
  await a.state.spread('flags/new', { timeoutMs })
  counters(b, 'usage').add('calls', 500)
  await counters(b, 'usage').delete('calls', { timeoutMs })
  await sessions(a, 'clear')

  /** Steps 2 to 6 of "Everything is lost". */
  const rebuild = async () => {
    const [address, http] = [await freeAddress(), await freeAddress()]
    const [startAgent, restore, leave] = listings('Everything is lost', 3).map((text) =>
      text.replace(/--bind \S+/, `--bind ${address}`).replace(/--http \S+/, `--http ${http}`),
    )
    const agent = spawn('sh', ['-c', `exec ${startAgent}`], {
      cwd,
      env,
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    t.teardown(() => agent.kill('SIGKILL'))
    const exited = once(agent, 'exit')
    await Promise.race([once(agent.stdout, 'data'), exited])
    t.regex((await sh(restore)).stderr, /the only copy is in the memory/)
    for (const member of await startAll([address])) t.deepEqual(await view(member), SAVED)
    for (const [at, member] of members.entries()) {
      await member.leave()
      await startMember(at, seeds)
    }
    await sh(leave)
    t.deepEqual(await exited, [0, null])
    for (const member of members) t.deepEqual(await view(member), SAVED)
  }
  return { members, machines, sh, rebuild }
}

test('everything is lost', async (t) => {
  const { members, machines, rebuild } = await afterAccident(t)
  await Promise.all(members.map((member) => member.stop()))
  for (const machine of machines) rmSync(machine, { recursive: true })
  await rebuild()
})

test('some data was deleted', async (t) => {
  const { members, sh } = await afterAccident(t)
  const [dryRun, restore] = listings('Some data was deleted', 2)
  t.regex((await sh(dryRun)).stdout, /would create 'flags\/beta'/)
  await sh(restore)
  const flags = [...SAVED.flags, ['flags/new', true]]
  for (const member of members) t.deepEqual(await view(member), { ...SAVED, flags, orders: 8 })
})

test('go back to yesterday', async (t) => {
  const { members, machines, sh, rebuild } = await afterAccident(t)
  const [backup, move] = listings('Go back to yesterday', 2)
  await sh(backup)
  for (const member of members) await member.leave()
  for (const machine of machines) await sh(move?.replaceAll(/\/var\/lib\/\w+/g, machine))
  await rebuild()
})
