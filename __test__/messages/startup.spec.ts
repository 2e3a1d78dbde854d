import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { cache } from '../../ts/cache/index.js'
import { codeOf, deferred } from '../../ts/common/errors.js'
import { Cluster } from '../../ts/index.js'

const wait = { timeoutMs: 60_000 }
const tags = { role: 'worker' }
/** Another test may take the port that this one frees, and must then not become part of this cluster. */
const options = { cluster: `starting members ${process.pid}`, tags }

/** Starts the member `new`, which `old` sees. Its `Cluster.start` resolves only when the returned function is called. */
async function starting(old: Cluster): Promise<() => Promise<Cluster>> {
  for (let tries = 1; ; tries++) {
    const before = await Cluster.start(options)
    const bind = before.self.address
    await before.stop()
    const seeds = deferred<string[]>()
    const isBound = deferred<void>()
    // Seeds are asked for once the port is bound.
    const later = (): Promise<string[]> => {
      isBound.resolve()
      return seeds.promise
    }
    const started = Cluster.start({ ...options, name: 'new', bind, seeds: later, joinTimeoutMs: 60_000 })
    try {
      await Promise.race([isBound.promise, started])
    } catch (error) {
      if (codeOf(error) === 'ERR_HEARSAY_BIND' && tries < 10) continue
      throw error
    }
    while (old.member('new') === undefined) await old.join([bind]).catch(() => sleep(10))
    return () => {
      seeds.resolve([old.self.address])
      return started
    }
  }
}

test('requests and deletes of a cache do not wait for a member that starts, and what is sent to it does', async (t) => {
  await using old = await Cluster.start({ ...options, name: 'old' })
  old.respond('name', () => 'old')
  const values = cache(old, 'values')
  await values.set('k', 1, wait)
  const finish = await starting(old)

  const refusal = await t.throwsAsync(old.request('new', 'name', null, wait))
  t.like(refusal, { code: 'ERR_HEARSAY_NO_ANSWER', mayHaveRun: false })
  await values.delete('k', wait)
  const asked = Array.from({ length: 10 }, () => old.request({ tags }, 'name', null, wait))
  t.deepEqual(await Promise.all(asked), Array(10).fill('old'))
  await old.send('new', 'greeting', 'hello', wait)

  await using member = await finish()
  t.is(await new Promise((resolve) => member.subscribe('greeting', resolve)), 'hello')
})
