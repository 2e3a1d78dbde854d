// Builds small histories for the checkers' tests.
import type { Call, History, Injected, Run } from '../history.ts'
import type { Topology } from '../topology.ts'
import { type Facts, factsOf } from './facts.ts'
import { Verdict } from './verdict.ts'

export type Checker = (facts: Facts, verdict: Verdict) => void
export type Sketch = Partial<History>

const NEVER = 1e9

/** The process `a2` is the second one in the slot of `a`. */
export const run = (id: string, more: Partial<Run> = {}): Run => ({
  ...{ id, memberId: id, slot: 'abcd'.indexOf(id[0] as string), start: -10, readyAt: -10 },
  ...{ stoppedAt: NEVER, end: NEVER, fate: 'finished', ...more },
})

export const killed = (id: string, at: number): Run => run(id, { stoppedAt: at, end: at, fate: 'killed' })

/** A call that takes 1 ms. Its ID, and so the value that it writes, is `v` and its time. */
export const call = (op: string, run: string, at: number, more: Partial<Call> = {}): Call => ({
  ...{ op, id: `v${at}`, run, key: 'k', start: at, end: at + 1, result: 'ok', ...more },
})

/** From this time on, the process lists only these members as live. */
export const members = (run: string, at: number, ...items: string[]): Call =>
  call('members', run, at, { items })

/** From this time on, these are the voters. The first is the coordinator. */
export const voters = (at: number, ...items: string[]): Call[] =>
  [...'abc'].map((by) => call('voters', by, at, { items, from: items[0] as string }))

export const fault = (kind: Injected['kind'], slots: number[], start: number, end: number): Injected => ({
  kind,
  slots,
  start,
  end,
})

/** Three seeds on three hosts. */
export const topologyWith = (changes: Partial<Topology>): Topology => ({
  ...{ hosts: [0, 1, 2], pods: [0, 1, 2], zones: 0, seeds: 3, seedsBy: 'address', newAddresses: false },
  ...{ storage: true, keys: false, profile: 'lan', delaysMs: [], aheadS: [], older: [] },
  ...{ locks: true, web: true, megabytes: 0, rate: 1, ...changes },
})

/** All faults are one episode. At first, `a`, `b` and `c` vote, and `a` is the coordinator. */
export function historyOf({ calls = [], faults = [], ...more }: Sketch): History {
  const span = {
    start: Math.min(...faults.map(({ start }) => start)),
    end: Math.max(...faults.map(({ end }) => end)) + 100,
  }
  return {
    topology: topologyWith({}),
    runs: [run('a'), run('b'), run('c')],
    episodes: faults.length === 0 ? [] : [span],
    calm: { start: -1, end: Math.min(span.start, 10_000) },
    delays: [],
    calls: [...voters(-9, 'a', 'b', 'c'), ...calls].sort((a, b) => a.start - b.start),
    faults,
    ...more,
  }
}

export function judge(checker: Checker, sketch: Sketch | Call[]): Verdict {
  const history = historyOf(Array.isArray(sketch) ? { calls: sketch } : sketch)
  const verdict = new Verdict()
  checker(factsOf(history), verdict)
  return verdict
}

/** The violations, one on each line. */
export const found = (checker: Checker, sketch: Sketch | Call[]): string =>
  judge(checker, sketch)
    .violations.map(({ check, guarantee, text }) => `${check}, ${guarantee}: ${text}`)
    .join('\n')
