import test from 'ava'
import { nativeOptions } from '../../ts/options/addon.ts'
import { checkClusterOptions } from '../../ts/options/check.ts'

/** The gossip settings that the engine gets for these options, as alternating names and values. */
function settingsOf(gossip: object): string[] {
  const { settings } = nativeOptions(checkClusterOptions({ gossip }))
  return settings.filter((_, at) => settings[at - (at % 2)]?.startsWith('gossip.'))
}

test('each style has its default of flush, and the default style is the tree', (t) => {
  const flushes = { tree: true, push: false, pull: true, 'push-pull': false, 'lazy-push': true }
  for (const [style, flush] of Object.entries(flushes))
    t.deepEqual(settingsOf({ style }), ['gossip.style', style, 'gossip.flush', String(flush)])
  t.deepEqual(settingsOf({}), settingsOf({ style: 'tree' }))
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
  const rumor = { feedback: true, loss: 'coin', k: 2 }
  const toUseRumor = `${random} gossip.rumor (with gossip.flush: true, to keep sending writes immediately)`
  const cases: [object, string | RegExp][] = [
    [{ style: 'tree', flush: false }, `${random} gossip.flush: false, got 'tree'`],
    [{ flush: false }, `${random} gossip.flush: false, got undefined`],
    [{ style: 'tree', rumor }, `${toUseRumor}, got 'tree'`],
    [{ rumor }, `${toUseRumor}, got undefined`],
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
