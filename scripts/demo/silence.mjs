// @ts-check
// The step that shows phi: one member drops all its packets twice, while the others measure its silence.
import { ask } from '../../__test__/support/member-process.mjs'
import { check, until } from '../../__test__/support/until.mjs'
import { plotPhi } from './plot.mjs'

/** @typedef {import('../../__test__/support/member-process.mjs').MemberProcess & { address: string }} Member */

/** The members are started with this threshold, which is also the default. */
export const THRESHOLD = 8
/** More than one heartbeat interval. New members also probe each other in this time, which would bypass phi. */
const STEADY_MS = 3_000
const SAMPLE_EVERY_MS = 50

/**
 * Leaves the silent member reconnected. Rejects if the brief silence got it declared dead.
 *
 * @param {{ members: Member[], screen: { line(text: string): void, live(text: string): void } }} demo
 * @returns {Promise<{ briefSilenceMs: number, briefPhiMax: number, deathMs: number, plot: string[] }>}
 */
export async function silence({ members, screen }) {
  const [watchers, silent] = [members.slice(0, -1), members.at(-1)]
  check(silent, 'no member is running')
  const { name } = silent
  const addresses = watchers.map(({ address }) => address)
  const start = Date.now()
  /** @type {{ ms: number, phi: number }[]} */
  const samples = []
  /** @type {{ ms: number, text: string }[]} */
  const marks = []
  /** @type {{ at: number, type: string, name: string }[]} */
  const events = []

  /** @type {(type: string) => number[]} */
  const timesOf = (type) =>
    events.filter((event) => event.type === type && event.name === name).map(({ at }) => at)

  /** @type {(text: string, at?: number) => number} */
  function mark(text, at = Date.now()) {
    marks.push({ ms: at - start, text })
    return at
  }

  /** @type {(what: string, isDone: (phi: number) => boolean) => Promise<number>} */
  function sampleUntil(what, isDone) {
    const sample = async () => {
      const phi = Math.max(...(await ask(watchers, 'phi', name)))
      samples.push({ ms: Date.now() - start, phi })
      for (const seen of await ask(watchers, 'seen')) events.push(...seen.members)
      screen.live(`waiting for ${what}: phi ${phi.toFixed(1)}`)
      return isDone(phi)
    }
    return until(what, 40_000, sample, SAMPLE_EVERY_MS)
  }

  await sampleUntil('heartbeats', () => Date.now() > start + STEADY_MS)
  await silent.call('cut', addresses)
  const firstCutAt = mark('silent')
  await sampleUntil('phi to reach the threshold', (phi) => phi >= THRESHOLD)
  await silent.call('heal')
  const backAt = mark('back')
  await sampleUntil('heartbeats', (phi) => phi < THRESHOLD && Date.now() > backAt + STEADY_MS)
  check(timesOf('memberDied').length === 0, `${name} was declared dead after a brief silence`)
  const briefPhiMax = Math.round(Math.max(...samples.map(({ phi }) => phi)))

  events.length = 0
  await silent.call('cut', addresses)
  const secondCutAt = mark('silent again')
  await sampleUntil(`${name} to be declared dead`, () => timesOf('memberDied').length >= watchers.length)
  check(timesOf('memberSuspected').length > 0, `no member suspected ${name}`)
  mark('suspected', Math.min(...timesOf('memberSuspected')))
  const deathMs = mark('declared dead', Math.max(...timesOf('memberDied'))) - secondCutAt
  await silent.call('heal')

  const plot = plotPhi(samples, marks, THRESHOLD)
  const briefSilenceMs = backAt - firstCutAt
  screen.line(`the highest phi that any member has for ${name}:`)
  for (const row of plot) screen.line(row)
  screen.line(
    `${briefSilenceMs} ms of silence raised phi to ${briefPhiMax}, but ${name} answered in time and stayed a member`,
  )
  screen.line(`after ${deathMs} ms of silence, all others had declared ${name} dead`)
  return { briefSilenceMs, briefPhiMax, deathMs, plot }
}
