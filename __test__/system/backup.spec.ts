import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { commandsOn, scratch } from '../support/backups.ts'
import { start } from '../support/cli.ts'
import { freePort, holdPort } from '../support/ports.mjs'

/** An address that refuses TCP and drops UDP, like a seed behind a firewall. */
async function silentSeed(t: ExecutionContext): Promise<string> {
  const { port, server, socket } = await holdPort()
  server.close()
  t.teardown(() => socket.close())
  return `127.0.0.1:${port}`
}

async function backupOf(keys: number): Promise<string> {
  await using source = await Cluster.start()
  for (let i = 0; i < keys; i++) source.state.set(`k/${i}`, i)
  return (await (await commandsOn(source))(['backup', '-'])).stdout
}

test.serial('a restore that has succeeded survives a kill of all members', async (t) => {
  const [directory, backup] = [scratch(t), await backupOf(5_000)]
  const agent = async (name: string, ...flags: string[]) => {
    const own = [
      '--name',
      name,
      '--storage',
      join(directory, name),
      '--bind',
      '127.0.0.1:0',
      '--http',
      '127.0.0.1:0',
    ]
    const running = start(['agent', '--json', '--allow-backup', ...own, ...flags])
    t.teardown(() => running.process.kill('SIGKILL'))
    const { url, address } = JSON.parse((await running.printed(/\n/)).split('\n')[0] ?? '')
    return { ...running, name, url, address }
  }
  const a = await agent('a', '--log-level', 'debug')
  const b = await agent('b', '--join', a.address)
  await a.printed(/memberJoined/)
  const restore = start(['restore', '-', '--http', a.url], {}, backup)
  await restore.printed(/^restored 5,000 keys/)
  for (const { process } of [a, b]) process.kill('SIGKILL')
  await Promise.all([a.ended, b.ended])
  t.notRegex((await restore.ended).stderr, /warning/)
  for (const { name } of [a, b]) {
    await using alone = await Cluster.start({ name, storage: { path: join(directory, name) }, logger: {} })
    t.is(alone.state.size, 5_000, name)
  }
})

test('a restore fails if a live member does not confirm, but writes all keys', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  await using small = await Cluster.start({
    name: 'small',
    seeds: [a.self.address],
    limits: { entriesMax: 100 },
    logger: {},
  })
  await Promise.all([a, small].map((member) => member.ready({ members: 2 })))
  const { code, stderr } = await (await commandsOn(a))(['restore', '-'], await backupOf(3_000))
  t.is(code, 1)
  t.regex(stderr, /not confirmed: no acknowledgement from small/)
  t.is(a.state.size, 3_000)
})

test('a repeated restore of counters still fails while a live member lacks them', async (t) => {
  await using source = await Cluster.start()
  for (let i = 0; i < 250; i++) counters(source, 'usage').add(`user/${i}`, 1)
  const { stdout: backup } = await (await commandsOn(source))(['backup', '-'])
  await using a = await Cluster.start({ logger: {} })
  await using small = await Cluster.start({
    name: 'small',
    seeds: [a.self.address],
    limits: { entriesMax: 100 },
    logger: {},
  })
  await Promise.all([a, small].map((member) => member.ready({ members: 2 })))
  const run = await commandsOn(a)
  for (const attempt of ['first', 'second']) {
    const { code, stderr } = await run(['restore', '-', '--counters', 'usage', '--overwrite'], backup)
    t.is(code, 1, attempt)
    t.regex(stderr, /no acknowledgement from small/)
  }
})

test.serial(
  'a backup that lacks nearly all keys of the previous file replaces it only with --force',
  async (t) => {
    const directory = scratch(t)
    const file = join(directory, 'state.backup')
    await using before = await Cluster.start()
    await using restarted = await Cluster.start()
    const [onBefore, onRestarted] = [await commandsOn(before), await commandsOn(restarted)]
    for (let i = 0; i < 9_000; i++) before.state.set(`user/${i}`, i)
    await onBefore(['backup', file])
    for (let i = 0; i < 7_000; i++) before.state.delete(`user/${i}`)
    t.like(await onBefore(['backup', file]), { code: 0 })
    const good = readFileSync(file, 'utf8')
    for (const newKeys of [0, 2_000]) {
      for (let i = 0; i < newKeys; i++) restarted.state.set(`visit/${i}`, i)
      const { code, stderr } = await onRestarted(['backup', file])
      t.is(code, 1)
      t.regex(stderr, /lacks 100% of the 2,000 keys.*--force/)
      t.deepEqual([readdirSync(directory), readFileSync(file, 'utf8')], [['state.backup'], good])
    }
    t.like(await onRestarted(['backup', file, '--force']), { code: 0 })
    t.regex(readFileSync(file, 'utf8'), /visit/)
    writeFileSync(file, good.replaceAll('"base64"', '"expiresAt":1,"base64"'))
    t.like(await onRestarted(['backup', file]), { code: 0 }, 'expired keys are no loss')
  },
)

test('a seed that has not reached its cluster rejects a backup, and warns of a restore', async (t) => {
  const bind = `127.0.0.1:${await freePort()}`
  const seeds = [bind, await silentSeed(t), await silentSeed(t)]
  await using lone = await Cluster.start({ bind, seeds, logger: {} })
  await lone.ready({ timeoutMs: 90_000 })
  const run = await commandsOn(lone)
  const backup = await run(['backup', '-'])
  const restore = await run(['restore', '-'], await backupOf(1))
  t.deepEqual([backup.code, backup.stdout, restore.code], [1, '', 0])
  for (const { stderr } of [backup, restore])
    t.regex(stderr, new RegExp(`not reached its cluster.*${seeds[1]}`))
})

test('a restore on a member whose seeds are down names them, and says what to do', async (t) => {
  const backup = await backupOf(1)
  for (const seed of [await silentSeed(t), `127.0.0.1:${await freePort()}`]) {
    await using waiting = await Cluster.start({ seeds: [seed], joinTimeoutMs: 10, logger: {} })
    const { code, stderr } = await (await commandsOn(waiting))(['restore', '-'], backup)
    t.is(code, 1)
    t.regex(stderr, new RegExp(`${seed}.*a member without seeds`))
  }
})
