// Divides a recording into the steps that the page plays. The stories use them to wait for the page.
import { hasRounds, type Spread, type Walk } from './model.ts'

/** How long the page shows a step in slow motion. */
const STEP_PLAY_MS = 1_600
/** The same after every member has the write. */
const TAIL_PLAY_MS = 450
const WALK_PLAY_MS = 2_600
/** A walk with many packets shows each for less time, so that it takes at most this long. */
const WALK_TOTAL_MAX_MS = 40_000
/** A walk has no timeline of its own. Without slow motion, it plays this many times as fast. */
const WALK_SPEEDUP = 8
/** A step of the relay tree is one network delay and this much, for the members to forward the write. */
const HOP_SLACK_MS = 20
/** The packets of a walk are played one after the other, and each takes this long on the timeline. */
export const WALK_STEP_MS = 1_000

/** A span of a recording's timeline. Spans in which nothing happens are left out. */
export interface Step {
  /** Its position on the whole timeline, from 1. */
  number: number
  fromMs: number
  toMs: number
  /** How long it plays in slow motion, and how long without. */
  playMs: number
  fastPlayMs: number
}

/** The length of a step: a gossip round, or about one hop. */
export function stepMsOf({ settings }: Spread): number {
  return hasRounds(settings) ? settings.intervalMs : settings.delayMs + HOP_SLACK_MS
}

export function spreadSteps(spread: Spread): Step[] {
  const { flights, receipts, members } = spread
  const stepMs = stepMsOf(spread)
  const times = [
    ...flights.flatMap(({ sentMs, dueMs }) => [sentMs, dueMs]),
    ...receipts.flatMap(({ atMs, coldMs }) => [atMs, coldMs ?? atMs]),
  ]
  const numberAt = (ms: number): number => Math.max(1, Math.ceil(ms / stepMs))
  // The step after each busy one shows its result.
  const numbers = new Set(times.flatMap((ms) => [numberAt(ms), numberAt(ms) + 1]))
  const reachedAllMs = receipts[members - 1]?.atMs ?? Number.POSITIVE_INFINITY
  return [...numbers]
    .sort((a, b) => a - b)
    .map((number) => {
      const fromMs = (number - 1) * stepMs
      const playMs = Math.max(stepMs, fromMs > reachedAllMs ? TAIL_PLAY_MS : STEP_PLAY_MS)
      return { number, fromMs, toMs: number * stepMs, playMs, fastPlayMs: stepMs }
    })
}

export function walkSteps({ packets }: Walk): Step[] {
  const playMs = Math.min(WALK_PLAY_MS, WALK_TOTAL_MAX_MS / packets.length)
  return packets.map((_, at) => {
    const fromMs = at * WALK_STEP_MS
    return { number: at + 1, fromMs, toMs: fromMs + WALK_STEP_MS, playMs, fastPlayMs: playMs / WALK_SPEEDUP }
  })
}

export const playMsOf = (steps: readonly Step[]): number => steps.reduce((sum, { playMs }) => sum + playMs, 0)
