// The results of the restart table: their text, and the comparison of two releases.
import { SETUPS, titleOf } from './events.ts'

/**
 * The last three waits run from the event until the call has succeeded on all sound processes. The others are
 * those of an `Activity`.
 */
export const WAITS = ['leave', 'start', 'join', 'ready', 'lock', 'update'] as const

export interface Outcome {
  /** What an operator had to do. */
  remedies: string[]
  /** How many confirmed updates and writes are gone, and how many deletes are undone. */
  lost: Record<'updates' | 'writes' | 'deletes', number>
  /** Whether nothing is left of the earlier state. */
  isStateLost: boolean
  /** For each new process, how many earlier changes reached it only after `ready()`. */
  late: number[]
  /** Whether a synced seed kept running, so that no race excuses a late change. */
  hasSource: boolean
  seconds: Record<(typeof WAITS)[number], number>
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
type Measured = [now: Outcome, before: Outcome]

/** A wait is clearly longer if it exceeds the earlier wait times this factor, plus these seconds. */
const [SLACK_FACTOR, SLACK_SECONDS] = [1.2, 3]

const keysOf = <T extends object>(object: T) => Object.keys(object) as (keyof T)[]

const total = (counts: number[]): number => counts.reduce((sum, count) => sum + count, 0)

/** An event's outcome, with the longest waits and the late changes of all its steps. */
export function withSteps(outcome: Outcome, steps: Outcome[]): Outcome {
  const all = [...steps, outcome]
  const seconds = { ...outcome.seconds }
  for (const call of WAITS) seconds[call] = Math.max(...all.map((step) => step.seconds[call]))
  const hasSource = all.every((step) => step.hasSource)
  return { ...outcome, late: all.flatMap(({ late }) => late), hasSource, seconds }
}

/** The text of a cell in the manual. */
export function describe({ remedies, lost, isStateLost }: Outcome): string {
  const action = remedies.map((command) => `**\`${command}\`**`).join(', ') || 'resumes'
  const losses = keysOf(lost).flatMap((kind) => (lost[kind] > 0 ? [`${lost[kind]} ${kind} lost`] : []))
  return [action, ...(isStateLost ? ['state lost'] : losses)].join(', ')
}

export function describeMeasurements({ seconds, late }: Outcome): string {
  const waits = `${WAITS.map((call) => Math.round(seconds[call])).join('/')} s`
  return total(late) === 0 ? waits : `${waits}, ${total(late)} late`
}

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
  // The size of a lost state only shows how much of it the previous events had kept.
  const kinds = now.isStateLost && before.isStateLost ? [] : keysOf(now.lost)
  return [
    ...kinds
      .filter((kind) => now.lost[kind] > before.lost[kind])
      .map((kind) => `loses ${now.lost[kind]} ${kind} instead of ${before.lost[kind]}`),
    ...now.remedies
      .filter((remedy) => !before.remedies.includes(remedy))
      .map((remedy) => `newly needs an operator: ${remedy}`),
  ]
}

/** Whether the new processes had less data at `ready()`. A change that the earlier package lost may be late. */
function isPremature([now, before]: Measured): boolean {
  const saved = Math.max(0, total(Object.values(before.lost)) - total(Object.values(now.lost)))
  return total(now.late.map((count) => Math.max(0, count - saved))) > total(before.late)
}

/** In a cold start, the limited waits for other members race with their starts. So one run proves nothing there. */
function prematureReady(pairs: Measured[]): string[] {
  const worse = pairs.filter(isPremature)
  if (worse.length < pairs.length && !worse.some(([now]) => now.hasSource)) return []
  const counts = (side: 0 | 1) => pairs.map((pair) => total(pair[side].late)).join(', ')
  return [`lacks ${counts(0)} changes at ready() instead of ${counts(1)}`]
}

/** Waits vary with elections and leases, so a wait counts only if it is clearly longer in every run. */
function delays(pairs: Measured[]): string[] {
  return WAITS.filter((call) =>
    pairs.every(([now, before]) => now.seconds[call] > before.seconds[call] * SLACK_FACTOR + SLACK_SECONDS),
  ).map((call) => {
    const waits = (side: 0 | 1) => pairs.map((pair) => pair[side].seconds[call].toFixed(1)).join(', ')
    return `${call} waits ${waits(0)} s instead of ${waits(1)} s`
  })
}

/** The regressions that can depend on the timing of a run. */
function timingHarms(pairs: Pair[]): string[] {
  const measured = pairs.filter((pair): pair is Measured => pair.every((each) => typeof each !== 'string'))
  return measured.length === 0 ? [] : [...prematureReady(measured), ...delays(measured)]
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

/** The names of the cells that still show a longer wait or a premature `ready()`. */
export const cellsToRepeat = (runs: Comparison[]): string[] =>
  pairsOf(runs).flatMap(([name, pairs]) => (timingHarms(pairs).length > 0 ? [name] : []))

/** One line for each cell that is worse than with the earlier package, or that has no outcome. */
export function regressions(runs: Comparison[]): string[] {
  return pairsOf(runs).flatMap(([name, pairs]) => {
    const found = [...new Set(pairs.flatMap(harms)), ...timingHarms(pairs)]
    return found.length === 0 ? [] : [`${name} ${found.join('; ')}`]
  })
}
