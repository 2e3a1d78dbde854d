// Measures for how long a busy machine keeps the processes of a run from running, so that deadlines do not
// count that time.
import { readdirSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Delay, now, type Span } from './history.ts'

const SAMPLE_MS = 1_000
/** A wait this long before each turn on a CPU is ordinary latency, and extends no deadline. */
const USUAL_MS = 20
/** A thread that has waited this long within one sample, with so few turns on a CPU, counts as paused. */
const [PAUSE_MS, PAUSE_TURNS] = [800, 5]

/** The length of a span, less the time in it that processes waited for a CPU. */
export function runningMs(delays: Delay[], { start, end }: Span): number {
  let ms = end - start
  for (const delay of delays) {
    const shared = Math.min(end, delay.end) - Math.max(start, delay.start)
    if (shared > 0) ms -= (shared * delay.ms) / (delay.end - delay.start)
  }
  return ms
}

interface Waited {
  ms: number
  turns: number
}

/**
 * For each thread of a process, its time on the kernel's run queue and its turns on a CPU. A busy or blocked
 * thread does not wait there.
 */
function waits(pid: number): [string, Waited][] {
  try {
    return readdirSync(`/proc/${pid}/task`).map((thread) => {
      const [, waitedNs, turns] = readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'utf8').split(' ')
      return [thread, { ms: Number(waitedNs) / 1e6, turns: Number(turns) }]
    })
  } catch {
    // The process or one of its threads has just exited.
    return []
  }
}

export class DelayMeter {
  readonly delays: Delay[] = []
  readonly #timer: NodeJS.Timeout

  constructor(pids: () => number[]) {
    let start = now()
    let before = new Map<string, Waited>()
    this.#timer = setInterval(() => {
      const end = now()
      const after = new Map(pids().flatMap(waits))
      const waited = [...after].map(([thread, total]) => {
        const { ms, turns } = before.get(thread) ?? total
        return { ms: total.ms - ms, turns: total.turns - turns }
      })
      // This timer is late if the whole machine was frozen, which the run queue does not show.
      waited.push({ ms: Math.max(0, end - start - SAMPLE_MS), turns: 1 })
      const ms = Math.min(end - start, Math.max(0, ...waited.map((each) => each.ms - each.turns * USUAL_MS)))
      const isPause = waited.some((each) => each.ms >= PAUSE_MS && each.turns <= PAUSE_TURNS)
      const queuedMs = Math.max(...waited.map((each) => each.ms))
      this.delays.push({ start, end, ms, queuedMs, isPause })
      start = end
      before = after
    }, SAMPLE_MS)
  }

  /**
   * Polls until `probe` returns true. Returns false once the processes have had `ms` to run, or after
   * `wallMs`.
   */
  async until(ms: number, probe: () => Promise<boolean>, wallMs = 10 * ms): Promise<boolean> {
    const start = now()
    for (;;) {
      // The time is read first, so that the last probe begins after the deadline.
      const span = { start, end: now() }
      if (await probe()) return true
      if (runningMs(this.delays, span) > ms || span.end - start > wallMs) return false
      await sleep(700)
    }
  }

  stop(): void {
    clearInterval(this.#timer)
  }
}
