// Locks become available again after crashes, with real processes and default options.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import test, { type ExecutionContext } from 'ava'
import type { Commands } from './lock-recovery.process.js'

const main = fileURLToPath(new URL('./lock-recovery.process.ts', import.meta.url))
const execArgv = ['--disable-warning=DEP0205', '--import=@oxc-node/core/register']
/** Each term has this many fencing tokens, so a larger step shows a new term. */
const TOKENS_PER_TERM = 2 ** 17

function spawnMember(t: ExecutionContext) {
  const child = fork(main, { execArgv })
  const exited = once(child, 'exit')
  const kill = async () => {
    child.kill('SIGKILL')
    await exited
  }
  t.teardown(kill)
  const send = <C extends keyof Commands>(command: C, ...[argument]: Parameters<Commands[C]>) =>
    child.send({ command, argument })
  const call = async <C extends keyof Commands>(command: C, ...args: Parameters<Commands[C]>) => {
    send(command, ...args)
    const [{ result, error }] = await once(child, 'message')
    if (error !== undefined) throw new Error(error)
    return result as Awaited<ReturnType<Commands[C]>>
  }
  return { send, call, kill, exited }
}

test.serial(
  'locks return when two voters restart with storage beside one that they had replaced',
  async (t) => {
    t.timeout(180_000)
    const directory = mkdtempSync(join(tmpdir(), 'hearsay-votes-'))
    t.teardown(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
    const stored = (name: string) => ({ name, storage: { path: join(directory, name) } })
    const [a, b, outdated] = [spawnMember(t), spawnMember(t), spawnMember(t)]
    const first = await a.call('start', stored('a'))
    const second = await b.call('start', { ...stored('b'), seeds: [first] })
    const seeds = [first, second, await outdated.call('start', { ...stored('c'), seeds: [first] })]
    for (const member of [a, b, outdated]) await member.call('waitFor', 3)
    const base = await a.call('lock', 60_000)
    await outdated.call('lock', 60_000)

    await outdated.call('cut', [first, second])
    let token = base
    while (token < base + TOKENS_PER_TERM) {
      await sleep(500)
      token = await b.call('lock', 60_000)
    }
    await Promise.all([a.kill(), b.kill()])
    await outdated.call('heal')

    const [newA, newB] = [spawnMember(t), spawnMember(t)]
    await newA.call('start', { ...stored('a'), bind: first, seeds })
    await newB.call('start', { ...stored('b'), bind: second, seeds })
    for (const member of [outdated, newA, newB]) {
      const next = await member.call('lock', 60_000)
      t.true(next > token)
      token = next
    }
  },
)

test.serial('a member that crashes right after its join does not block free locks', async (t) => {
  t.timeout(180_000)
  const keeper = spawnMember(t)
  const seed = await keeper.call('start', {})
  let token = await keeper.call('lock', 60_000)
  for (const afterMs of [0, 2, 4]) {
    const [crashing, next] = [spawnMember(t), spawnMember(t)]
    crashing.send('crashEarly', { seed, afterMs })
    await crashing.exited
    await next.call('start', { seeds: [seed] })
    // A voter that exited without a witness would block this call until it is replaced, which takes over 15 s.
    const granted = await next.call('lock', 12_000)
    t.true(granted > token)
    token = granted
    await next.call('leave')
  }
})
