import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { Cluster } from '../../ts/index.js'
import { commandsOn, scratch } from '../support/backups.js'
import { start } from '../support/cli.js'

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
