import { setTimeout } from 'node:timers'
import test from 'ava'
import { NO_DELAY } from '../../ts/common/round-trips.ts'
import { Cluster } from '../../ts/index.ts'
import { Probes } from '../../ts/members/probes.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'

const BLOCKED_MS = 30_000

test('claims are decided without a member whose event loop is blocked', async (t) => {
  const options = { profile: 'local', cluster: 'blocked claims' } as const
  const first = await Cluster.start({ ...options, name: 'm0' })
  const seeds = [first.self.address]
  const others = await Promise.all(['m1', 'm2'].map((name) => Cluster.start({ ...options, name, seeds })))
  const clusters = [first, ...others]
  t.teardown(() => Promise.all(clusters.map((cluster) => cluster.stop())))
  const blocked = await MemberProcess.forTest(t, new URL('./blocked.process.ts', import.meta.url), {
    OPTIONS: JSON.stringify({ ...options, name: 'blocked', seeds }),
  })
  await until(() => !clusters.some((cluster) => cluster.size !== 4))
  const claimed = async (n: number): Promise<boolean[]> =>
    Promise.all(clusters.map((cluster) => cluster.claim(`job ${n}`, { timeoutMs: 60_000 })))
  const began = Date.now()
  await blocked.call('blockEventLoop', BLOCKED_MS)
  for (let n = 0; n < 24; n++) t.is((await claimed(n)).filter(Boolean).length, 1, `job ${n}`)
  t.is(first.member('blocked')?.liveness, 'alive')
  t.true(Date.now() - began < BLOCKED_MS, 'nobody has waited for it')

  // It takes part again, and gets none of these keys.
  for (let n = 0; n < 24; n++) t.false(await blocked.call('claim', `job ${n}`))
  for (let n = 24; n < 48; n++) {
    const got = await Promise.all([claimed(n), blocked.call<boolean>('claim', `job ${n}`)])
    t.is(got.flat().filter(Boolean).length, 1, `job ${n}`)
  }
})

test('a member that answers nothing is left out until it answers', async (t) => {
  const answers: ((isOver: boolean) => void)[] = []
  const probe = (): Promise<boolean> => new Promise((resolve) => answers.push(resolve))
  const silent = new Probes(probe, (ms, act) => void setTimeout(act, ms), NO_DELAY)
  t.is(await silent.until('busy', Promise.resolve(1)), 1)
  await t.throwsAsync(silent.until('blocked', new Promise(() => {})), { message: /is unresponsive/ })
  t.deepEqual([silent.has('blocked'), silent.has('busy'), silent.size], [true, false, 1])
  // It is asked again, and left out until it answers.
  answers[0]?.(false)
  await until(() => answers.length !== 1)
  t.true(silent.has('blocked'))
  answers[1]?.(true)
  await new Promise(setImmediate)
  t.deepEqual([silent.has('blocked'), silent.size], [false, 0])
  silent.start('doubted')
  t.is(answers.length, 3)
  await until(() => silent.has('doubted'))
  answers[2]?.(true)
})
