import { readFileSync } from 'node:fs'
import { runInThisContext } from 'node:vm'
import test from 'ava'
import type { Cluster, ClusterOptions } from '../../ts/index.ts'
import { COMPARED_STYLES, PRESETS, STYLES } from '../../ts/playground/model.ts'
import { INITIAL_SETTINGS, optionsOf } from '../../ts/playground/settings.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { collect, type Line } from '../support/http.ts'
import { until } from '../support/until.ts'

const manual = readFileSync(new URL('../../docs/concepts/how-it-works.md', import.meta.url), 'utf8')
const [, listing] = /## Defaults and the textbook.*?Cluster\.start\((.*?\n\})\)/s.exec(manual) ?? []
const TEXTBOOK: ClusterOptions = runInThisContext(`(${listing})`)

test("the manual's textbook options are the playground's preset", (t) => {
  t.deepEqual(TEXTBOOK, optionsOf({ ...INITIAL_SETTINGS, ...PRESETS.textbook }))
})

test('a preset leaves no option of earlier settings', (t) => {
  const earlier = { ...INITIAL_SETTINGS, ...COMPARED_STYLES.push, intervalMs: 1_000 }
  for (const preset of Object.values(PRESETS))
    t.deepEqual(optionsOf({ ...earlier, ...preset }), optionsOf({ ...INITIAL_SETTINGS, ...preset }))
})

test('the preset has pure rounds, which are long enough for the three messages of an exchange', (t) => {
  const settings = { ...INITIAL_SETTINGS, ...PRESETS.textbook }
  t.like(optionsOf(settings).gossip, { style: 'push-pull', flush: undefined })
  t.true(3 * settings.delayMs < settings.intervalMs / 2)
})

test('the options name the style, and the flush only where it departs from the default', (t) => {
  const flushes = STYLES.map((style) => {
    const options = [false, true].map((flush) => optionsOf({ ...INITIAL_SETTINGS, style, flush }).gossip)
    for (const gossip of options) t.like(gossip, { style })
    return [style, options.flatMap((gossip) => gossip?.flush ?? [])]
  })
  t.deepEqual(Object.fromEntries(flushes), {
    tree: [],
    'push-pull': [true],
    push: [true],
    pull: [],
    'lazy-push': [false],
  })
})

test('the textbook options gossip to random peers, and the defaults use the relay tree', async (t) => {
  const relays = async (options: ClusterOptions): Promise<number> => {
    await using members = await createTestCluster(6, { ...options, logger: {} })
    members.clusters[0]?.state.set('rumor', 1)
    await until(() => members.clusters.every(({ state }) => state.has('rumor')))
    return members.clusters.reduce((sum, member) => sum + (member.metrics().messagesSent.relay ?? 0), 0)
  }
  t.is(await relays(TEXTBOOK), 0)
  t.true((await relays({})) > 0)
})

test('with the textbook options, phi is linear, and one ping after the threshold leads to death', async (t) => {
  const lines: Line[] = []
  await using members = await createTestCluster(4, { ...TEXTBOOK, logger: collect(lines) })
  const [observer] = members.clusters as [Cluster]
  const peers = members.clusters.slice(0, 3)
  // One member of each pair sends the heartbeats, and the other acknowledges them.
  const heard = (peer: Cluster): number => {
    const { heartbeat = 0, ack = 0 } = peer.metrics().messagesReceived
    return heartbeat + ack
  }
  await until(() => peers.every((peer) => peer.phi('m3') !== null && heard(peer) > 12))
  const silencedAt = performance.now()
  members.isolate(3)
  const readings: { phi: number; silentMs: number }[] = []
  await until(
    () => {
      const phi = observer.phi('m3')
      if (phi !== null && observer.member('m3')?.liveness === 'alive')
        readings.push({ phi, silentMs: performance.now() - silencedAt })
      return peers.every((peer) => peer.member('m3')?.liveness === 'dead')
    },
    { everyMs: 50 },
  )
  // Phi is t / (mean interval × ln 10). A busy machine only lengthens the intervals, which lowers the slope.
  const [first = { phi: 0 }] = readings
  for (const { phi, silentMs } of readings)
    t.true(phi - first.phi <= 0.1 + silentMs / (200 * Math.LN10), `${phi}`)
  t.true(readings.some(({ phi }) => phi > 2))
  const accusations = lines.filter(
    ({ message, fields }) => message.startsWith('suspecting') && fields.member === 'm3',
  )
  t.true(accusations.some(({ fields }) => Number(fields.phi) >= 8 && fields.pingsUnanswered === 1))
  t.is(observer.metrics().detector.linesOpened, 0)
})
