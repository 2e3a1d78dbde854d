// What counts as evidence that a process has exited, with real processes and default options. netns.spec.ts
// has the cases that need networks.
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { MemberProcess, nodeCommand } from '../support/member-process.mjs'
import { freeAddress } from '../support/ports.mjs'
import { hasSignals } from '../support/signals.ts'
import { until } from '../support/until.ts'

const LOCKER = nodeCommand(new URL('./trials/lock-holder.mjs', import.meta.url))
const wait = { timeoutMs: 60_000 }
const withSignals = hasSignals ? test.serial : test.skip

async function inProcess(t: ExecutionContext, seeds: string[]) {
  const member = new MemberProcess('locker', LOCKER)
  t.teardown(() => member.kill())
  const { address } = await member.call<{ address: string }>('start', { seeds, bind: await freeAddress() })
  return Object.assign(member, { address })
}

withSignals('a stale record with the address of a holder does not free its lock', async (t) => {
  t.timeout(180_000)
  const keeper = await inProcess(t, [])
  const killed = await inProcess(t, [keeper.address])
  const seeds = [keeper.address, killed.address]
  await keeper.call('ready', 2)
  await keeper.call('hold', 'first')
  await sleep(1_000)
  keeper.child.kill('SIGSTOP')
  await killed.kill()
  await using holder = await Cluster.start({ bind: killed.address, seeds, logger: {} })
  await sleep(1_500)
  await using third = await Cluster.start({ seeds, logger: {} })
  await third.waitFor({ members: 2, ...wait })
  await sleep(500)
  // The keeper now spreads the record of the killed process, which the third member sees after that of the
  // holder.
  keeper.child.kill('SIGCONT')
  await sleep(5_000)
  const held = await holder.lock('key', wait)
  let hasTwoHolders = false
  const next = third.lock('key', () => (hasTwoHolders = held.valid), wait)
  await keeper.call('leave')
  for (const member of [holder, third]) await member.lock(member.self.name, () => {}, wait)
  await sleep(3_000)
  await held.release()
  await next
  t.false(hasTwoHolders)
})

async function namesItsPause(t: ExecutionContext, blockMs: number) {
  t.timeout(180_000)
  await using a = await Cluster.start({ logger: {} })
  await using b = await Cluster.start({ seeds: [a.self.address], logger: {} })
  await b.waitFor({ members: 2, ...wait })
  await a.lock('first', () => {}, wait)
  const paused = await inProcess(t, [a.self.address])
  await paused.call('hold', 'warm')
  await until(() => [a, b].every((member) => member.voters().length === 3))
  let messages: string[] = []
  // All locks may be granted before the pause begins. Their calls then succeed, or only report the loss.
  for (let count = 200; messages.length === 0; count *= 2) {
    const answered = paused.call<string[]>('lockAndPause', count, 2_000, blockMs)
    await new Promise((resolve) => a.once('memberDied', resolve))
    paused.child.kill('SIGCONT')
    messages = (await answered).filter((message) => !message.endsWith('was lost'))
    await a.waitFor({ members: 3, ...wait })
  }
  t.deepEqual(
    messages.filter((message) => /do not answer|start them|missing/.test(message)),
    [],
  )
  t.regex(messages.join('\n'), /this process was paused for \d+ s/)
}

withSignals('a process that was paused names its pause, and blames no other member', (t) =>
  namesItsPause(t, 0),
)

withSignals('a process that was paused right after a grant names its pause', (t) => namesItsPause(t, 200))

withSignals('health() names a member that was given up and then answers', async (t) => {
  t.timeout(180_000)
  await using a = await Cluster.start({ logger: {} })
  const paused = await inProcess(t, [a.self.address])
  await a.waitFor({ members: 2, ...wait })
  const died = new Promise<{ name: string }>((resolve) => a.once('memberDied', resolve))
  paused.child.kill('SIGSTOP')
  const { name } = await died
  a.forceLeave(name)
  const refuted = () => a.health().problems.find(({ code }) => code === 'exit-refuted')
  t.is(refuted(), undefined)
  paused.child.kill('SIGCONT')
  await until(() => refuted() !== undefined, { everyMs: 50 })
  t.like(refuted(), { member: name, address: paused.address })
  t.truthy((await paused.call<{ token?: number }>('hold', 'key')).token)
})

test.serial('a member whose other seeds refuse on its own machine gets a lock alone', async (t) => {
  const gone = await Promise.all([1, 2, 3].map(() => Cluster.start({ logger: {} })))
  const seeds = gone.map((member) => member.self.address)
  await Promise.all(gone.map((member) => member.stop()))
  await using alone = await Cluster.start({ bind: seeds[0], seeds, logger: {} })
  t.is(await alone.lock('key', () => 'granted', wait), 'granted')
})
