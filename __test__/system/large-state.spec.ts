import { setImmediate as turn } from 'node:timers/promises'
import test from 'ava'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { routes } from '../../ts/operation/http/routes.ts'
import { stopBackgroundFolds } from '../support/folds.ts'
import { until } from '../support/until.ts'

stopBackgroundFolds()

test.serial('additions wait in memory while the state is full, and health says so', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const set = counters(cluster, 'views')
  const { state } = cluster.namespace('counters/views', { quota: { entriesMax: 1 } })
  const stalled = () => cluster.health().problems.find(({ code }) => code === 'counters-stalled')
  for (let i = 0; i <= 100_000; i++) set.add(`page/${i}`)
  t.throws(() => set.add('one more'), { code: 'ERR_HEARSAY_BUSY' })
  t.regex(stalled()?.message ?? '', /additions to 100000 keys are only in memory/)
  t.deepEqual([set.get('page/7'), set.get('one more')], [1, 0])
  cluster.namespace('counters/views', { quota: {} })
  await until(() => stalled() === undefined)
  t.deepEqual([state.size, set.get('page/7')], [100_001, 1])
})

test.serial('a long list of keys leaves the event loop to the application in between', async (t) => {
  await using a = await Cluster.start()
  for (let i = 0; i < 50_000; i++) a.state.set(`many/${i}`, i)
  const route = routes.find(({ method, at }) => method === 'GET' && at === '/v1/state')
  const query = new URLSearchParams({ prefix: 'many/' })
  let turned = false
  setImmediate(() => {
    turned = true
  })
  const call = { cluster: a, state: a.state, query, rest: '', body: {} } as unknown as Parameters<
    (typeof routes)[0]['answer']
  >[0]
  t.like(await route?.answer(call), { size: 50_000, more: true })
  t.true(turned)
})

const KEYS = 10_000
/**
 * Events come in buffers of 64 KiB, and after 256 events or a millisecond the rest waits for the next turn.
 */
const IN_ONE_TURN = 2_000

test.serial(
  'keys that end at the same time are told in portions, each once, so that the event loop turns in between',
  async (t) => {
    await using cluster = await Cluster.start({ profile: 'local' })
    const told = new Set<string>()
    let [inTurn, events] = [0, 0]
    const watching = (async () => {
      for await (const { type, key } of cluster.state.watch('k/')) {
        if (type !== 'expire') continue
        inTurn++
        events++
        told.add(key)
        if (told.size === KEYS) return
      }
    })()
    // All end in one moment, however long the writes take.
    const endAt = Date.now() + 8_000
    for (let n = 0; n < KEYS; n++) {
      cluster.state.set(`k/${n}`, n, { ttlMs: Math.max(1, endAt - Date.now()) })
      if (n % 500 === 0) await turn()
    }
    let most = 0
    while (told.size < KEYS) {
      inTurn = 0
      await turn()
      most = Math.max(most, inTurn)
    }
    await watching
    t.is(events, KEYS)
    t.true(most <= IN_ONE_TURN, `${most} in one turn`)
  },
)
