// The results of the restart table: their text, and the comparison of two releases.
import { SETUPS, titleOf } from './events.js'

export interface Outcome {
  /** What an operator had to do. */
  remedies: string[]
  /** How many confirmed updates and writes are gone, and how many deletes are undone. */
  lost: Record<'updates' | 'writes' | 'deletes', number>
  /** Whether nothing is left of the earlier state. */
  isStateLost: boolean
  /** The time from the event until each call had succeeded on all sound processes. */
  seconds: Record<'ready' | 'lock' | 'update', number>
}

export interface Cell {
  row: string
  column: string
  /** A string says why the event has no outcome. */
  outcome: Outcome | string
}

/** The cells of two packages that ran side by side. */
export type Comparison = [current: Cell[], earlier: Cell[]]

type Pair = [now: Cell['outcome'], before: Cell['outcome']]

/** A wait is clearly longer if it exceeds the earlier wait times this factor, plus these seconds. */
const [SLACK_FACTOR, SLACK_SECONDS] = [1.2, 3]

const keysOf = <T extends object>(object: T) => Object.keys(object) as (keyof T)[]

/** An event's outcome, with each call's longest wait after any of its steps. */
export function withLongestWaits(outcome: Outcome, steps: Outcome[]): Outcome {
  const seconds = { ...outcome.seconds }
  for (const call of keysOf(seconds))
    seconds[call] = Math.max(seconds[call], ...steps.map((step) => step.seconds[call]))
  return { ...outcome, seconds }
}

/** The text of a cell in the manual. */
export function describe({ remedies, lost, isStateLost }: Outcome): string {
  const action = remedies.map((command) => `**\`${command}\`**`).join(', ') || 'resumes'
  const losses = keysOf(lost).flatMap((kind) => (lost[kind] > 0 ? [`${lost[kind]} ${kind} lost`] : []))
  return [action, ...(isStateLost ? ['state lost'] : losses)].join(', ')
}

export const describeWaits = ({ seconds }: Outcome): string =>
  `${[seconds.ready, seconds.lock, seconds.update].map(Math.round).join('/')} s`

export const nameOf = (row: string, column: string): string => `${row} | ${column}:`

const outcomeAt = (cells: Cell[], row: string, column: string) =>
  cells.find((cell) => cell.row === row && cell.column === column)?.outcome

/** A Markdown table with these rows. */
export function render(rows: string[], cells: Cell[], textOf: (outcome: Outcome) => string): string {
  const columns = SETUPS.map(titleOf)
  const line = (texts: string[]): string => `| ${texts.join(' | ')} |`
  const at = (row: string, column: string): string => {
    const outcome = outcomeAt(cells, row, column) ?? 'n/a'
    return typeof outcome === 'string' ? outcome : textOf(outcome)
  }
  return [
    line(['event', ...columns]),
    `${'|---'.repeat(columns.length + 1)}|`,
    ...rows.map((row) => line([row, ...columns.map((column) => at(row, column))])),
  ].join('\n')
}

function harms([now, before]: Pair): string[] {
  if (typeof now === 'string') return [`fails: ${now}`]
  // A package that does not even start must not make the comparison pass.
  if (typeof before === 'string') return [`not compared, because the earlier package fails: ${before}`]
  return [
    ...keysOf(now.lost)
      .filter((kind) => now.lost[kind] > before.lost[kind])
      .map((kind) => `loses ${now.lost[kind]} ${kind} instead of ${before.lost[kind]}`),
    ...now.remedies
      .filter((remedy) => !before.remedies.includes(remedy))
      .map((remedy) => `newly needs an operator: ${remedy}`),
  ]
}

/** Waits vary with elections and leases, so a wait counts only if it is clearly longer in every run. */
function delays(pairs: Pair[]): string[] {
  const timed = pairs.filter((pair): pair is [Outcome, Outcome] =>
    pair.every((each) => typeof each !== 'string'),
  )
  if (timed.length === 0) return []
  return (['ready', 'lock', 'update'] as const)
    .filter((call) =>
      timed.every(([now, before]) => now.seconds[call] > before.seconds[call] * SLACK_FACTOR + SLACK_SECONDS),
    )
    .map((call) => {
      const waits = (side: 0 | 1) => timed.map((pair) => pair[side].seconds[call].toFixed(1)).join(', ')
      return `${call} waits ${waits(0)} s instead of ${waits(1)} s`
    })
}

/** The name of each cell, with its outcomes in the runs that include it. */
function pairsOf(runs: Comparison[]): [string, Pair[]][] {
  const pairs = new Map<string, Pair[]>()
  for (const [current, earlier] of runs)
    for (const { row, column, outcome } of current) {
      const name = nameOf(row, column)
      pairs.set(name, [...(pairs.get(name) ?? []), [outcome, outcomeAt(earlier, row, column) ?? 'not run']])
    }
  return [...pairs]
}

/** The names of the cells that have waited clearly longer in every run. */
export const slowerCells = (runs: Comparison[]): string[] =>
  pairsOf(runs).flatMap(([name, pairs]) => (delays(pairs).length > 0 ? [name] : []))

/** One line for each cell that is worse than with the earlier package, or that has no outcome. */
export function regressions(runs: Comparison[]): string[] {
  return pairsOf(runs).flatMap(([name, pairs]) => {
    const found = [...new Set(pairs.flatMap(harms)), ...delays(pairs)]
    return found.length === 0 ? [] : [`${name} ${found.join('; ')}`]
  })
}
