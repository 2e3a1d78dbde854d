// Finds the times in which a feature did not work on a member, or its state was stale.
import { type Feature, featureOf, featuresOf, recoveryMs } from '../features.ts'
import { type Call, callsOf, groupBy, type History, type Run, restedAt, type Span } from '../history.ts'
import { clocksOf, writesByKey } from './state.ts'
import type { Timeline } from './timeline.ts'

/** What can be unavailable: a feature, or the arrival of other members' writes or deletes. */
export type Service = Feature | 'writes' | 'deletes'

export interface Outage extends Span {
  service: Service
  run: Run
  /** The process whose write is missing. */
  writer?: Run
  /** What the member observed. */
  evidence: string
}

/** The times between two successful calls of a feature. */
function unavailable(history: History): Outage[] {
  const successes = groupBy(history.calls, featureOf)
  const features = featuresOf(history.topology)
  return history.runs.flatMap((run) =>
    features.flatMap((service) => {
      const last = Math.min(run.stoppedAt, restedAt(history))
      const times = (successes.get(service) ?? [])
        .filter(
          (call) => (service === 'lead' || call.run === run.id) && call.end > run.start && call.end < last,
        )
        .map(({ end }) => end)
        .sort((a, b) => a - b)
      return [run.start, ...times].flatMap((start, n) => {
        const end = times[n] ?? last
        if (end - start <= recoveryMs(history.topology)) return []
        const isFailure = (call: Call) =>
          call.run === run.id && call.message && featureOf({ ...call, result: 'ok' }) === service
        const failed = history.calls.findLast(
          (call) => call.end > start && call.end <= end && isFailure(call),
        )
        const evidence = failed ? `${failed.result}: ${failed.message}` : 'no call failed'
        return [{ service, run, start, end, evidence }]
      })
    }),
  )
}

/** The times in which a member showed a value that a running member had replaced. */
function stale(timeline: Timeline): Outage[] {
  const { history } = timeline
  const writes = writesByKey(history)
  const { losesTo, mayBeGone } = clocksOf(history)
  const outages = new Map<string, Outage>()
  for (const read of callsOf(history, 'entries')) {
    const run = timeline.runOf(read)
    const isHeld = (write: Call) => write.result === 'ok' && timeline.runOf(write).stoppedAt > read.end
    for (const [key, all] of writes) {
      const value = read.values?.[key]
      const begun = all.filter(({ start }) => start <= read.end)
      const last = begun.at(-1)
      const shown = begun.find(({ id }) => id === value)
      if (last === undefined || shown === last) continue
      // A missing key may be the effect of a delete or an expiry.
      const current = shown ?? begun.findLast((write) => mayBeGone(write, read.end))
      // A full member must apply a delete, but may lack the room for any other write.
      const isDeleted =
        shown &&
        last.op === 'delete' &&
        isHeld(last) &&
        begun.every((write) => write === last || losesTo(write, last))
      const missed = isDeleted
        ? last
        : begun.find((write) => isHeld(write) && (!current || losesTo(current, write)))
      const start = Math.max(missed?.end ?? read.start, run.readyAt ?? run.start)
      if (missed === undefined || read.start - start <= recoveryMs(history.topology)) continue
      const [service, writer] = [isDeleted ? 'deletes' : 'writes', timeline.runOf(missed)] as const
      const evidence = `'${key}' is ${value ?? 'missing'} after the ${missed.op} ${missed.id}`
      outages.set(`${run.id} ${service} ${missed.id}`, {
        service,
        run,
        writer,
        start,
        end: read.start,
        evidence,
      })
    }
  }
  return [...outages.values()]
}

/** The outages that lasted longer than the recovery time by the clock. */
export const findOutages = (timeline: Timeline): Outage[] => [
  ...unavailable(timeline.history),
  ...stale(timeline),
]
