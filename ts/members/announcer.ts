import { EventEmitter, errorMonitor } from 'node:events'
import type { MemberEventName } from '../addon/events.ts'
import { MemberEvent } from '../addon/packed.ts'
import { HearsayError, throwLater } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import { Stream } from '../common/stream.ts'
import { after, type Timer } from '../common/timers.ts'
import type { LoopOptions } from '../common/wait.ts'
import type { Problem, ProblemCode } from '../health/health.ts'
import { type ClusterEvent, type ClusterEvents, EVENTS, type Lagged, toClusterEvent } from './events.ts'
import { LagThrottle } from './lag-throttle.ts'

/** Maximum events queued for one iterator. */
const QUEUED_EVENTS_MAX = 1_024
/** Minimum time between two `lagged` events for slow iterators, and between two such log lines, per source. */
const LAG_EVENT_INTERVAL_MS = 1_000
const LAG_LOG_INTERVAL_MS = 10_000

/**
 * An unresponsive seed is reported on stderr only after this delay, because the first members of a service
 * are normally alone for a few seconds. A member that stays alone becomes ready after the same time.
 */
const SEED_WARNING_DELAY_MS = 10_000

/** Warnings that are also printed to stderr, because they would go unnoticed without a logger. */
const STDERR_WARNINGS: ReadonlySet<ProblemCode> = new Set([
  'deployment-size-exceeded',
  'memory-low',
  'store-filling',
  'state-behind',
  'writes-refused',
  'work-failing',
  'degraded',
])

/** An event for the application. Member events stay encoded, and are decoded only if they have a consumer. */
export type Published = ClusterEvent | MemberEvent

/** Delivers public events to a cluster's listeners, `events()` iterators and logger. */
export class Announcer {
  readonly #emitter: EventEmitter<ClusterEvents>
  readonly #log: Log
  /** Whether a seed's failure is normal, as in a rolling update. */
  readonly #isHarmless: (seed: string) => boolean
  readonly #streams = new Set<Stream<ClusterEvent, ClusterEvent>>()
  /**
   * The events that wait until the caller of `Cluster.start` has had a chance to add listeners; undefined
   * afterwards.
   */
  #buffered: Published[] | undefined = []
  /** How many events and broadcasts the addon has dropped since the last `lagged` event. */
  readonly #missedCounts = { events: 0, broadcasts: 0 }
  readonly #lagEvents = new LagThrottle(LAG_EVENT_INTERVAL_MS, (lagged) =>
    this.publish([{ type: 'lagged', ...lagged }]),
  )
  readonly #lagLog = new LagThrottle(LAG_LOG_INTERVAL_MS, (lagged) =>
    this.#log.write('warn', lagged, 'lagged'),
  )
  /** Codes of errors that were printed to stderr. */
  readonly #printedErrorCodes = new Set<string>()
  /** Timers that print a warning about an unresponsive or unresolvable seed, by problem code. */
  readonly #seedWarningTimers = new Map<string, Timer>()

  constructor(emitter: EventEmitter<ClusterEvents>, log: Log, isHarmless = (_seed: string) => false) {
    this.#emitter = emitter
    this.#log = log
    this.#isHarmless = isHarmless
  }

  /** Returns an iterator over future events, including those still buffered from the start. */
  stream({ signal, timeoutMs }: LoopOptions): Stream<ClusterEvent, ClusterEvent> {
    const stream: Stream<ClusterEvent, ClusterEvent> = new Stream({
      max: QUEUED_EVENTS_MAX,
      signal,
      timeoutMs,
      map: (event) => event,
      gap: (dropped) => ({ type: 'lagged', source: 'events', dropped }),
      onDropped: (dropped) => this.lagged({ source: 'events', dropped }),
      onClosed: (stream) => this.#streams.delete(stream),
    })
    if (!signal?.aborted) this.#streams.add(stream)
    return stream
  }

  /**
   * Delivers events to listeners and iterators. Errors of listeners become uncaught exceptions, but only
   * after all listeners have run.
   */
  publish(batch: Published[], thrown: unknown[] = []): void {
    if (this.#missedCounts.events + this.#missedCounts.broadcasts > 0) {
      for (const source of ['events', 'broadcasts'] as const) {
        if (this.#missedCounts[source] > 0)
          batch.push({ type: 'lagged', source, dropped: this.#missedCounts[source] })
        this.#missedCounts[source] = 0
      }
    }
    if (this.#buffered === undefined) for (const published of batch) this.#publishOne(published, thrown)
    else this.#buffered.push(...batch)
    for (const error of thrown) throwLater(error)
  }

  /** Delivers the events that were buffered during the start, and stops buffering. */
  readonly release = (): void => {
    const held = this.#buffered ?? []
    this.#buffered = undefined
    this.publish(held)
  }

  /** Emits an `error` event. */
  report(error: Error): void {
    this.publish([{ type: 'error', error }])
  }

  /** Counts events or state changes that a slow iterator has missed, for the next `lagged` event. */
  lagged(lagged: Lagged): void {
    this.#lagEvents.add(lagged)
  }

  /**
   * Counts items that the addon has dropped. The next call of `publish` reports lost events and broadcasts,
   * because listeners must resynchronize without delay.
   */
  dropped(source: Lagged['source'], count: number): void {
    if (source !== 'watch') this.#missedCounts[source] += count
    else if (count > 0) this.lagged({ source, dropped: count })
  }

  /** Finishes the iterators and cancels pending warnings. */
  end(): void {
    this.#lagEvents.end()
    this.#lagLog.end()
    for (const alarm of this.#seedWarningTimers.values()) alarm.cancel()
    for (const stream of [...this.#streams]) stream.end()
  }

  #publishOne(published: Published, thrown: unknown[]): void {
    if (published instanceof MemberEvent && !this.#hasConsumer(published.type)) return
    const event = published instanceof MemberEvent ? toClusterEvent(published) : published
    if (event === undefined) return
    for (const stream of this.#streams) {
      // Skip an iterator that has overflowed, because it yields its own `lagged` event. Queueing this event
      // too would evict another one, and so cause yet another `lagged`.
      if (!(event.type === 'lagged' && event.source === 'events' && stream.hasGap)) stream.push(event)
    }
    try {
      this.#emit(event)
    } catch (error) {
      thrown.push(error)
    }
  }

  /** Whether events of this type have any consumer. */
  #hasConsumer(type: MemberEventName): boolean {
    if (this.#streams.size > 0 || this.#emitter.listenerCount(type) > 0 || this.#log.isWanted('debug'))
      return true
    // Tools that trace all events replace `emit`, and count as consumers.
    return this.#emitter.emit !== EventEmitter.prototype.emit
  }

  #printProblem({ code, message, remedy }: Problem): void {
    const alarm = (): void => this.#log.alarm(message, remedy)
    if (code === 'seed-silent' || code === 'seed-unresolved' || code === 'awaiting-members') {
      this.#seedWarningTimers.get(code)?.cancel()
      this.#seedWarningTimers.set(code, after(SEED_WARNING_DELAY_MS, alarm).unref())
    } else alarm()
  }

  #emit(event: ClusterEvent): void {
    const { type, ...fields } = event
    const emitter = this.#emitter
    const level = EVENTS[type]
    if ('problem' in event) {
      this.#logProblem(event.type, event.problem)
      emitter.emit(event.type, event.problem)
    } else if ('member' in event) {
      const facts = type === 'nameConflict' ? { other: event.member } : { member: event.member.name }
      if (level !== 'none') this.#log.write(level, type === 'ready' ? {} : facts, type)
      emitter.emit(event.type, event.member)
    } else if (event.type !== 'error') {
      if (event.type === 'lagged') this.#lagLog.add(fields as Lagged)
      else if (event.type === 'seedFailed' && this.#isHarmless(event.seed))
        this.#log.write('info', { seed: event.seed, reason: event.error.message }, type)
      else if (level !== 'none') this.#log.write(level, fields, type)
      emitter.emit(event.type, fields as never)
    } else if (emitter.listenerCount('error') > 0) {
      emitter.emit('error', event.error)
    } else {
      this.#log.write('error', { error: event.error }, event.error.message)
      this.#printError(event.error)
      // Notify `errorMonitor` listeners directly, because emitting `error` without a listener would throw.
      ;(emitter as EventEmitter).emit(errorMonitor, event.error)
    }
  }

  /**
   * Prints an error to stderr if there is no logger. Only the first error with each code is printed, because
   * every inbound message can cause one.
   */
  #printError(error: Error): void {
    const code = error instanceof HearsayError ? error.code : ''
    // Storage failures are already printed as health problems.
    if (code === 'ERR_HEARSAY_STORAGE' || this.#printedErrorCodes.has(code)) return
    this.#printedErrorCodes.add(code)
    this.#log.alarm(
      error.message,
      'Further errors of this kind are not printed: listen for the event `error`.',
    )
  }

  #logProblem(type: 'problem' | 'problemEnded', problem: Problem): void {
    const { message: description, ...fields } = problem
    if (type === 'problem') {
      this.#log.write('warn', { description, ...fields }, 'problem detected')
      if (fields.severity === 'error' || STDERR_WARNINGS.has(fields.code)) this.#printProblem(problem)
    } else {
      const { severity, remedy, evidence, ...subject } = fields
      this.#log.write('info', { ...subject, description }, 'problem resolved')
      this.#seedWarningTimers.get(problem.code)?.cancel()
    }
  }
}
