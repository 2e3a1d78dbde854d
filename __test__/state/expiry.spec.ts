import { setImmediate as turn } from 'node:timers/promises'
import test from 'ava'
import { Cluster } from '../../ts/index.js'

const KEYS = 10_000
/** Events come in buffers of 64 KiB, and after 256 events or a millisecond the rest waits for the next turn. */
const IN_ONE_TURN = 2_000

test('keys that end at the same time are told in portions, each once, so that the event loop turns in between', async (t) => {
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
})
