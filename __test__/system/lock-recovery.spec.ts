// Locks become available again after crashes, with real processes and default options.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'

/** Each term has this many fencing tokens, so a larger step shows a new term. */
const TOKENS_PER_TERM = 2 ** 17

const spawnMember = (t: ExecutionContext): Promise<MemberProcess> =>
  MemberProcess.forTest(t, new URL('./lock-recovery.process.ts', import.meta.url))

test.serial(
  'locks return when two voters restart with storage beside one that they had replaced',
  async (t) => {
    t.timeout(180_000)
    const directory = mkdtempSync(join(tmpdir(), 'hearsay-votes-'))
    t.teardown(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
    const stored = (name: string) => ({ name, storage: { path: join(directory, name) } })
    const [a, b, outdated] = await Promise.all([spawnMember(t), spawnMember(t), spawnMember(t)])
    const first = await a.call<string>('start', stored('a'))
    const second = await b.call<string>('start', { ...stored('b'), seeds: [first] })
    const seeds = [first, second, await outdated.call('start', { ...stored('c'), seeds: [first] })]
    for (const member of [a, b, outdated]) await member.call('waitFor', 3)
    const base = await a.call<number>('lock', 60_000)
    await outdated.call('lock', 60_000)

    await outdated.call('cut', [first, second])
    let token = base
    const isNewTerm = async (): Promise<boolean> => {
      token = await b.call('lock', 60_000)
      return token >= base + TOKENS_PER_TERM
    }
    await until(isNewTerm, { everyMs: 500, timeoutMs: 150_000 })
    await Promise.all([a.kill(), b.kill()])
    await outdated.call('heal')

    const [newA, newB] = await Promise.all([spawnMember(t), spawnMember(t)])
    await newA.call('start', { ...stored('a'), bind: first, seeds })
    await newB.call('start', { ...stored('b'), bind: second, seeds })
    for (const member of [outdated, newA, newB]) {
      const next = await member.call<number>('lock', 60_000)
      t.true(next > token)
      token = next
    }
  },
)

test.serial('a member that crashes right after its join does not block free locks', async (t) => {
  t.timeout(180_000)
  const keeper = await spawnMember(t)
  const seed = await keeper.call<string>('start', {})
  let token = await keeper.call<number>('lock', 60_000)
  for (const afterMs of [0, 2, 4]) {
    const [crashing, next] = await Promise.all([spawnMember(t), spawnMember(t)])
    await t.throwsAsync(crashing.call('crashEarly', seed, afterMs), { message: /ended with/ })
    await next.call('start', { seeds: [seed] })
    // A voter that exited without a witness would block this call until it is replaced, which takes over 15
    // s.
    const granted = await next.call<number>('lock', 12_000)
    t.true(granted > token)
    token = granted
    await next.call('leave')
  }
})
