// Members under a container's memory limit. In a mount namespace of its own, a member sees a directory in
// place of /sys/fs/cgroup.

import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'

const SCRIPT = new URL('./container.process.ts', import.meta.url)
const MEGABYTE = 1_000_000
const LIMIT = 1_000 * MEGABYTE
const failureDetector = { patienceMs: 30_000 }

const mounting = (directory: string) => [
  ...['unshare', '--mount', 'sh', '-c'],
  ...['mount --bind "$0" /sys/fs/cgroup && exec "$@"', directory],
]
const [program = '', ...probe] = mounting(tmpdir())
const onLinux = process.platform === 'linux' ? test.serial : test.serial.skip
const inContainer = spawnSync(program, [...probe, 'true']).status === 0 ? test.serial : test.serial.skip

async function contained(t: ExecutionContext) {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-cgroup-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  mkdirSync(join(directory, 'memory'))
  const put = (names: string[], bytes: number) => {
    for (const name of names) {
      writeFileSync(join(directory, 'next'), String(bytes))
      renameSync(join(directory, 'next'), join(directory, name))
    }
  }
  const setUsed = (bytes: number) => put(['memory.current', 'memory/memory.usage_in_bytes'], bytes)
  put(['memory.max', 'memory/memory.limit_in_bytes'], LIMIT)
  setUsed(0)
  return { member: await MemberProcess.forTest(t, SCRIPT, {}, mounting(directory)), setUsed }
}

onLinux('deleting keys returns their memory to the system', async (t) => {
  t.timeout(240_000)
  // Large values are allocated one by one, and small ones lie in pages.
  for (const [count, bytes] of [
    [4_000, 20_000],
    [25_000, 2_000],
    [50_000, 900],
  ] as const) {
    const member = await MemberProcess.forTest(t, SCRIPT)
    await member.call('start', {})
    await member.call('write', count, bytes)
    const full = await member.call<number>('usedBytes')
    await member.call('deleteNineOfTen', count)
    const freed = async () => full - (await member.call<number>('usedBytes'))
    await until(async () => (await freed()) > (count * bytes) / 2, { everyMs: 100 })
    t.is(await member.call('size'), count / 10)
  }
})

inContainer(
  'a nearly full container refuses keys of others, warns their writer, and catches up',
  async (t) => {
    t.timeout(240_000)
    await using writer = await Cluster.start({ name: 'writer', failureDetector, logger: {} })
    const { member, setUsed } = await contained(t)
    await member.call('start', { name: 'small', seeds: [writer.self.address], failureDetector })
    await writer.ready({ members: 2, timeoutMs: 60_000 })
    setUsed(LIMIT - MEGABYTE)
    for (let i = 0; i < 400; i++) writer.state.set(`key/${i}`, 'x'.repeat(20_000))
    const warning = () => writer.health().problems.find(({ code }) => code === 'writes-refused')
    await until(() => warning() !== undefined, { everyMs: 100 })
    t.like(warning(), { member: 'small', severity: 'warning' })
    const problems = await member.call<string[]>('problems')
    t.true(problems.includes('memory-low') && problems.includes('store-full'), problems.join())
    t.true((await member.call<number>('size')) < 200)
    await t.throwsAsync(member.call('write', 1, 30_000), { message: /this container has 1 MB/ })

    setUsed(0)
    await until(async () => (await member.call('size')) === 400, { everyMs: 100 })
  },
)
