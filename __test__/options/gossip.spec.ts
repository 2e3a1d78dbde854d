import { readFileSync } from 'node:fs'
import test from 'ava'
import { checkClusterOptions, nativeOptions } from '../../ts/options/check.js'
import { type GossipOptions, gossipNames } from '../../ts/options/gossip.js'

/** The gossip settings that the engine gets for these options, as alternating names and values. */
function settingsOf(gossip: object): string[] {
  const { settings } = nativeOptions(checkClusterOptions({ gossip }))
  return settings.filter((_, at) => settings[at - (at % 2)]?.startsWith('gossip.'))
}

/** `crates/sim/src/tests/released_gossip.rs` checks that the style of each row sends the released packets. */
const RELEASED = readFileSync(
  new URL('../../crates/sim/src/tests/released_gossip.csv', import.meta.url),
  'utf8',
)
  .trim()
  .split(/\r?\n/)
  .slice(1)
  .map((row) => row.split(',') as [mode: string, flush: string, rumor: string, style: string])

function parseRumor(text: string): unknown {
  const [feedback, loss, k] = text.split(' ')
  return text === 'adaptive' ? text : { feedback: feedback === 'true', loss, k: Number(k) }
}

/** All ways to write the released options: with defaults omitted or not, and with the other name of `push`. */
function spellings(mode: string, flush: string, rumor: string): object[] {
  const modes = { 'push-pull': [mode, undefined], push: [mode, 'push-only'] }[mode] ?? [mode]
  const flushes = flush === 'true' ? [true, undefined] : [false]
  const rumors = rumor === 'adaptive' ? [rumor, undefined] : [parseRumor(rumor)]
  return modes.flatMap((mode) => flushes.flatMap((flush) => rumors.map((rumor) => ({ mode, flush, rumor }))))
}

test('every released combination of mode, flush and rumor selects the style that sends its packets', (t) => {
  t.is(new Set(RELEASED.map((row) => row.slice(0, 3).join())).size, 4 * 2 * 5)
  for (const [mode, flush, rumor, style] of RELEASED) {
    const styled = { style, flush: flush === 'true', rumor: parseRumor(rumor) }
    for (const gossip of [styled, ...spellings(mode, flush, rumor)]) {
      const rule = 'rumor' in gossip && gossip.rumor !== undefined ? ['gossip.rumor', rumor] : []
      t.deepEqual(
        settingsOf(gossip),
        ['gossip.style', style, 'gossip.flush', flush, ...rule],
        JSON.stringify(gossip),
      )
    }
  }
})

test('each style equals its released combination', (t) => {
  const released = {
    tree: {},
    push: { mode: 'push', flush: false },
    pull: { mode: 'pull-only' },
    'push-pull': { mode: 'push-pull', flush: false },
    'lazy-push': { mode: 'pull' },
  }
  for (const [style, gossip] of Object.entries(released))
    t.deepEqual(settingsOf({ style }), settingsOf(gossip), style)
})

test('push-pull with the flush stays random gossip', (t) => {
  t.deepEqual(settingsOf({ flush: true, style: 'push-pull' }), [
    'gossip.style',
    'push-pull',
    'gossip.flush',
    'true',
  ])
})

test('contradictory gossip options are rejected with the remedy', (t) => {
  const random = "gossip.style must be a random style such as 'push-pull' to use"
  const cases: [object, string][] = [
    [{ style: 'tree', flush: false }, `${random} gossip.flush: false, got 'tree'`],
    [{ style: 'tree', rumor: parseRumor('true coin 2') }, `${random} gossip.rumor, got 'tree'`],
    [
      { style: 'push', mode: 'push' },
      'gossip.style replaces gossip.mode, and both are set: remove gossip.mode',
    ],
    [
      { style: 'pull-only' },
      "gossip.style must be 'tree' or 'push' or 'pull' or 'push-pull' or 'lazy-push', got 'pull-only'",
    ],
  ]
  for (const [gossip, message] of cases)
    t.throws(() => settingsOf(gossip), { code: 'ERR_HEARSAY_OPTION', message })
  t.throws(() => checkClusterOptions({ style: 'push' } as object), {
    message: /did you mean gossip\.style\?/,
  })
})

test('a member reports its mode as it was set, and otherwise its style', (t) => {
  const namesOf = (gossip?: GossipOptions) => gossipNames(checkClusterOptions({ gossip }).gossip)
  for (const mode of ['push-pull', 'push', 'pull', 'pull-only'] as const)
    t.deepEqual(namesOf({ mode }), { gossipMode: mode })
  t.deepEqual(namesOf(), { gossipMode: 'push-pull', gossipStyle: 'tree' })
  t.deepEqual(namesOf({ flush: false }), { gossipMode: 'push-pull', gossipStyle: 'push-pull' })
  t.deepEqual(namesOf({ style: 'pull' }), { gossipStyle: 'pull' })
})
