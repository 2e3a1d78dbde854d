import '../support/virtual-time.ts'
import test from 'ava'
import { Locks } from '../../ts/coordination/lock.ts'
import { seeds } from '../support/seeded.ts'
import { Addon, Holder, history, type Troubles, type Verdict } from './lock-model.ts'
import { NETWORKS } from './regions.ts'

const { first: FROM, count: SEEDS } = seeds(40)

/** For each kind also what must happen in it. */
const HISTORIES: [string, Troubles, Exclude<keyof Verdict, 'wrong'>][] = [
  ['no lock is lost while the event loop is blocked for less than blockedMaxMs', {}, 'resolved'],
  ['a function whose lock was lost rejects, and a leader ends its loop', { stands: true }, 'lost'],
  ['a member leads while it has the tags of the filter', { tags: true }, 'stoodDown'],
  ['tags change while the process stands still and loses locks', { tags: true, stands: true }, 'lost'],
]
for (const [title, troubles, counted] of HISTORIES) {
  for (const [where, regionsOf] of NETWORKS) {
    test.serial(title + where, async (t) => {
      t.timeout(SEEDS * 100 + 60_000)
      let count = 0
      for (let seed = FROM; seed < FROM + SEEDS; seed++) {
        const verdict = await history(seed, troubles, regionsOf(seed))
        t.deepEqual(verdict.wrong, [], `seed ${seed}`)
        count += verdict[counted]
      }
      t.true(count >= Math.floor(SEEDS / 4), `${counted}: ${count}`)
    })
  }
}

/** What the checks notice in a few histories while a rule is broken. */
async function noticed(troubles: Troubles): Promise<string> {
  const wrong: string[] = []
  for (let seed = 1; seed <= 20; seed++) wrong.push(...(await history(seed, troubles)).wrong)
  return wrong.join('\n')
}

test.serial('the signal must know of a loss before the event comes', async (t) => {
  const { acquire } = Locks.prototype
  t.teardown(() => Object.assign(Locks.prototype, { acquire }))
  Locks.prototype.acquire = async function (this: Locks, ...wanted) {
    const held = await acquire.apply(this, wanted)
    Reflect.deleteProperty(held.signal, 'aborted')
    return Object.defineProperty(held, 'abortReason', { get: () => held.signal.reason })
  }
  const wrong = await noticed({ stands: true })
  t.regex(wrong, /ended with done, not with ERR_HEARSAY_LOCK_LOST/)
  t.regex(wrong, /a leader began a round without its lock/)
})

test.serial('leaders and those who wait must follow the tags', async (t) => {
  const { self } = Holder.prototype
  t.teardown(() => Object.assign(Holder.prototype, { self }))
  Holder.prototype.self = () => ({ tags: { role: 'worker' } }) as never
  const wrong = await noticed({ tags: true })
  t.regex(wrong, /a leader without the tags goes on/)
  t.regex(wrong, /a member without the tags began to lead/)
})

test.serial('the event loop must report within a fraction of blockedMaxMs', async (t) => {
  const { attendLocks } = Addon.prototype
  t.teardown(() => Object.assign(Addon.prototype, { attendLocks }))
  Addon.prototype.attendLocks = function (this: Addon) {
    attendLocks.call(this)
    return 5_000
  }
  t.regex(await noticed({}), /a lock was lost though the event loop turned/)
})
