import test from 'ava'
import { deferred } from '../ts/common/errors.js'
import { Cluster } from '../ts/index.js'

const wait = { timeoutMs: 60_000 }

/** Starts the member `new`, which `old` sees. Its `Cluster.start` resolves only when the returned function is called. */
async function starting(old: Cluster): Promise<() => Promise<Cluster>> {
  const before = await Cluster.start()
  const bind = before.self.address
  await before.stop()
  const seeds = deferred<string[]>()
  const started = Cluster.start({ name: 'new', bind, seeds: () => seeds.promise, joinTimeoutMs: 60_000 })
  while (old.member('new') === undefined) await old.join([bind]).catch(() => {})
  return async () => {
    // What was sent before has arrived when this has.
    await old.send('new', 'nobody', null, wait)
    seeds.resolve([old.self.address])
    return started
  }
}

test('requests that come while a member starts wait for its responders', async (t) => {
  await using old = await Cluster.start({ name: 'old' })
  const finish = await starting(old)
  const asked = Promise.allSettled([
    old.request('new', 'double', 1, wait),
    old.namespace('part').request('new', 'double', 2, wait),
    old.request('new', 'unknown', 3, wait),
  ])
  await using member = await finish()
  member.respond('double', (n) => 2 * Number(n))
  member.namespace('part').respond('double', (n) => 2 * Number(n))
  const outcomes = (await asked).map((one) => (one.status === 'fulfilled' ? one.value : one.reason.code))
  t.deepEqual(outcomes, [2, 4, 'ERR_HEARSAY_NO_ANSWER'])
})
