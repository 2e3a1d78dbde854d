// Formats the outcome of a run.
import type { Facts } from './checks/facts.ts'
import type { Violation } from './checks/verdict.ts'
import { describeShares } from './floors.ts'
import { groupBy, type Span } from './history.ts'
import { describe, type Plan } from './plan.ts'
import type { Outcome } from './trial.ts'

/** So many violations are printed for each guarantee and episode. */
const EXAMPLES = 3

/** The processes that stayed in the core throughout an episode. */
function describeCore(episode: Span, { history, timeline, core }: Facts): string {
  const spared = core.sparedIn(episode).map(({ id }) => id)
  const gap = core.withoutQuorum.find(({ start }) => episode.start <= start && start <= episode.end)
  const quorum = !history.topology.locks ? '' : gap ? ', without a quorum' : ', with a quorum'
  const operator = timeline.hasFault(episode, ['operator']) ? ', recovered by an operator' : ''
  return `${spared.join(' ') || 'no process throughout'}${quorum}${operator}`
}

/** `command` repeats the run. */
export function report(plan: Plan, { facts, verdict }: Outcome, command: string): string[] {
  const { runs, faults, episodes, delays } = facts.history
  const zero = runs[0]?.start ?? 0
  const seconds = (at: number) => ((at - zero) / 1_000).toFixed(1)
  const delayedMs = delays.reduce((sum, { ms }) => sum + ms, 0)
  const injected = faults.filter(({ kind }) => kind !== 'starved')
  const lines = [
    ...describe(plan),
    `${seconds(Math.max(zero, ...runs.map(({ end }) => end)))} s, of which a process waited ${(delayedMs / 1_000).toFixed(1)} s for a CPU`,
    ...episodes.map((episode, n) => `episode ${n + 1} core: ${describeCore(episode, facts)}`),
    ...describeShares(verdict.tallies),
  ]
  const { violations } = verdict
  if (violations.length > 0) {
    const timeline = [
      ...injected.map(({ kind, slots, start, end }) => ({
        start,
        text: `to ${seconds(end)} s: ${kind} on slots ${slots}`,
      })),
      ...runs.map(({ id, slot, start, readyAt, stoppedAt, fate }) => ({
        start,
        text: `to ${seconds(stoppedAt)} s: ${id} in slot ${slot}, ready at ${readyAt === undefined ? 'no time' : seconds(readyAt)}, ${fate}`,
      })),
      ...episodes.map(({ start, end }, n) => ({ start, text: `to ${seconds(end)} s: episode ${n + 1}` })),
    ]
    lines.push(
      ...timeline.sort((a, b) => a.start - b.start).map(({ start, text }) => `  ${seconds(start)} ${text}`),
    )
    const titleOf = ({ check, guarantee, at }: Violation) => {
      const episode = episodes.findLastIndex(({ start }) => start <= at) + 1
      return `${check}, "${guarantee}", ${episode === 0 ? 'before any fault' : `from episode ${episode}`}`
    }
    for (const [name, all] of groupBy(violations, titleOf)) {
      lines.push(`VIOLATED ${name} (${all.length}):`)
      for (const { at, text } of all.sort((a, b) => a.at - b.at).slice(0, EXAMPLES))
        lines.push(`  at ${seconds(at)} s: ${text}`)
    }
    lines.push(`repeat with: ${command}`)
  }
  return [
    `seed ${plan.seed}: ${violations.length === 0 ? 'passed' : 'FAILED'}`,
    ...lines.map((line) => `  ${line}`),
  ]
}
