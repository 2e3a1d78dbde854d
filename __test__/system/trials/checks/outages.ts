// Finds the times in which a feature did not work on a member, or its state was stale.
import { type Feature, featureOf, featuresOf, recoveryMs } from '../features.js'
import { type Call, callsOf, groupBy, type History, type Run, type Span } from '../history.js'
import { clocksOf, writesByKey } from './state.js'
import type { Timeline } from './timeline.js'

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
  // The application stops before the last comparison.
  const restedAt = Math.max(history.calm.end, ...history.episodes.map(({ end }) => end))
  const features = featuresOf(history.topology)
  return history.runs.flatMap((run) =>
    features.flatMap((service) => {
      const last = Math.min(run.stoppedAt, restedAt)
      const times = (successes.get(service) ?? [])
        .filter(
          (call) => (service === 'lead' || call.run === run.id) && call.end > run.start && call.end < last,
        )
        .map(({ end }) => end)
        .sort((a, b) => a - b)
      return [run.start, ...times].flatMap((start, n) => {
        const end = times[n] ?? last
        if (end - start <= recoveryMs(history.topology)) return []
        const failed = history.calls.findLast(
          (call) =>
            call.run === run.id &&
            call.message &&
            call.end > start &&
            call.end <= end &&
            featureOf({ ...call, result: 'ok' }) === service,
        )
        return [
          {
            service,
            run,
            start,
            end,
            evidence: failed ? `${failed.result}: ${failed.message}` : 'no call failed',
          },
        ]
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
      const note = (service: Service, missed: Call | undefined) => {
        if (missed === undefined) return
        const start = Math.max(missed.end, run.readyAt ?? run.start)
        const evidence = `'${key}' is ${value ?? 'missing'} after the ${missed.op} ${missed.id}`
        if (read.start - start > recoveryMs(history.topology))
          outages.set(`${run.id} ${service} ${missed.id}`, {
            service,
            run,
            writer: timeline.runOf(missed),
            start,
            end: read.start,
            evidence,
          })
      }
      if (shown !== undefined) {
        // A full member must apply a delete, but may lack the room for any other write.
        if (
          last.op === 'delete' &&
          isHeld(last) &&
          losesTo(shown, last) &&
          begun.every((write) => write === last || losesTo(write, last))
        )
          note('deletes', last)
        else
          note(
            'writes',
            begun.find((write) => isHeld(write) && losesTo(shown, write)),
          )
      } else {
        const gone = begun.findLast((write) => mayBeGone(write, read.end))
        note(
          'writes',
          begun.find((write) => isHeld(write) && (gone === undefined || losesTo(gone, write))),
        )
      }
    }
  }
  return [...outages.values()]
}

/** The outages that lasted longer than the recovery time by the clock. */
export const findOutages = (timeline: Timeline): Outage[] => [
  ...unavailable(timeline.history),
  ...stale(timeline),
]
