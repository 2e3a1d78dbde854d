// Situations that random faults cannot cause: colliding hashes, a wrong clock, and caches that were filled in
// separate clusters.
import { fork } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { cache } from '../../../../ts/cache/index.ts'
import { Cluster, type ClusterOptions } from '../../../../ts/index.ts'
import { faults } from '../../../../ts/testing.ts'
import { bundle } from '../../../support/bundle.ts'
import { until } from '../../../support/until.ts'

const { wallClock } = (await import('../wall-clock.mjs' as string)) as {
  wallClock(directory: string): { env: object; setAhead(pid: number, seconds: number): void } | undefined
}

async function start(t: ExecutionContext, options: ClusterOptions): Promise<Cluster> {
  const cluster = await Cluster.start({ bind: '127.0.0.1:0', logger: {}, ...options })
  t.teardown(() => cluster.stop())
  await cluster.ready({ timeoutMs: 100_000 })
  return cluster
}

/**
 * Pairs of keys whose hashes have the same first 32 bits under the label `state`, so that the lists of
 * anti-entropy cannot tell them apart.
 */
const TWINS = [
  [1346, 134497],
  [83344, 141674],
  [55828, 182908],
  [182602, 219557],
].map((pair) => pair.map((n) => `key/${String(n).padStart(8, '0')}`) as [string, string])

test('anti-entropy repairs a key whose hash collides with that of a key that the member has', async (t) => {
  const writer = await start(t, { cluster: 'state' })
  const away = await start(t, { cluster: 'state', seeds: [writer.self.address] })
  for (const [held] of TWINS) writer.state.set(held, 1)
  await until(() => away.state.size === TWINS.length)
  faults(away).cut([writer.self.address])
  for (const [, missed] of TWINS) writer.state.set(missed, 2)
  // After this time, the writer no longer resends the keys.
  await sleep(17_500)
  t.is(away.state.size, TWINS.length)
  faults(away).heal()
  await until(() => away.state.size === 2 * TWINS.length)
  t.deepEqual(away.state.entries(), writer.state.entries())
})

const directory = mkdtempSync(join(tmpdir(), 'hearsay-clock-'))
test.after.always(() => rmSync(directory, { recursive: true }))
const clock = wallClock(directory)

for (const aheadMs of [0, 31_000]) {
  const title = `values that expired by a clock that was ahead for ${aheadMs} ms return, also for a member that joins there`
  ;(clock === undefined ? test.skip : test.serial)(title, async (t) => {
    const [label, ttlMs] = [`clock-${process.pid}-${aheadMs}`, 1_800_000]
    const writer = await start(t, { cluster: label })
    writer.state.set('before', 1, { ttlMs })
    const options = {
      cluster: label,
      bind: '127.0.0.1:0',
      seeds: [writer.self.address],
      storage: { path: join(directory, label) },
    }
    const child = fork(
      await bundle(new URL('clock.process.ts', import.meta.url)),
      [JSON.stringify(options)],
      {
        env: { ...process.env, ...clock?.env },
        execArgv: [],
      },
    )
    t.teardown(() => void child.kill('SIGKILL'))
    let ahead = { address: '', keys: [] as string[] }
    child.on('message', (message) => {
      ahead = message as typeof ahead
    })
    await until(() => ahead.keys.includes('before'))
    clock?.setAhead(child.pid as number, 3_600)
    await until(() => ahead.keys.length === 0)
    writer.state.set('meanwhile', 2, { ttlMs })
    await sleep(aheadMs)
    clock?.setAhead(child.pid as number, 0)
    await until(() => ahead.keys.length === 2)
    await writer.stop()
    const newcomer = await start(t, { cluster: label, seeds: [ahead.address] })
    t.deepEqual(newcomer.state.keys(), ['before', 'meanwhile'])
  })
}

test('a delete in the cache holds for both members as soon as two clusters have met', async (t) => {
  for (let round = 0; round < 6; round++) {
    const label = `meet-${process.pid}-${round}`
    const [old, apart] = [await start(t, { cluster: label }), await start(t, { cluster: label })]
    let row = 'old'
    const [here, there] = [old, apart].map((cluster) => cache(cluster, 'rows', { load: () => row }))
    t.deepEqual([await here?.get('k'), await there?.get('k')], ['old', 'old'])
    const joined = round % 2 === 0 ? apart.join([old.self.address]) : old.join([apart.self.address])
    await until(() => old.size === 2, { everyMs: 1 })
    row = 'new'
    await here?.delete('k')
    t.deepEqual([await here?.get('k'), await there?.get('k')], ['new', 'new'])
    await joined
  }
})
