import { EventEmitter, errorMonitor } from 'node:events'
import type { MemberEventName } from '../addon/events.js'
import { MemberEvent } from '../addon/packed.js'
import { HearsayError, throwLater } from '../common/errors.js'
import type { Log } from '../common/log.js'
import { Stream } from '../common/stream.js'
import { after, setImmediate, type Timer } from '../common/timers.js'
import type { LoopOptions } from '../common/wait.js'
import type { Problem, ProblemCode } from '../health/health.js'
import { type ClusterEvent, type ClusterEvents, EVENTS, type Lagged, toClusterEvent } from './events.js'

/** Events that wait for the reader of an iterator at most. */
const EVENTS_MAX = 1_024

/**
 * An unresponsive seed is reported on stderr only after this time. When a whole service starts, the first members are alone for a few
 * seconds. A lone member becomes ready after the same time.
 */
const SEED_WARNING_DELAY_MS = 10_000

/** Warnings that are printed to stderr too: without a logger nobody else would say them. */
const PRINTED: ReadonlySet<ProblemCode> = new Set([
  'no-keys',
  'http-unprotected',
  'memory-low',
  'store-filling',
  'state-behind',
  'writes-refused',
  'work-failing',
])

/** An event for users. One about a member is still packed, and is decoded only if somebody gets it. */
export type Published = ClusterEvent | MemberEvent

/** Gives events to users: to the listeners of a cluster, its `events()` iterators and its logger. */
export class Announcer {
  readonly #emitter: EventEmitter<ClusterEvents>
  readonly #log: Log
  readonly #streams = new Set<Stream<ClusterEvent, ClusterEvent>>()
  /** Events that wait until the caller of `Cluster.start` has had a turn to add listeners; undefined from then on. */
  #held: Published[] | undefined = []
  /** What slow readers have missed since the last event `lagged`, by source. */
  readonly #lag = { events: 0, watch: 0, broadcasts: 0 }
  /** Codes of errors that were printed to stderr. */
  readonly #printed = new Set<string>()
  /** Print that a seed is silent, or does not resolve. */
  readonly #seedAlarms = new Map<string, Timer>()

  constructor(emitter: EventEmitter<ClusterEvents>, log: Log) {
    this.#emitter = emitter
    this.#log = log
  }

  /** An iterator over the events from now on, those that are still held back included. */
  stream({ signal, timeoutMs }: LoopOptions): Stream<ClusterEvent, ClusterEvent> {
    const stream: Stream<ClusterEvent, ClusterEvent> = new Stream({
      max: EVENTS_MAX,
      signal,
      timeoutMs,
      map: (event) => event,
      gap: (dropped) => ({ type: 'lagged', source: 'events', dropped }),
      onDropped: (count) => this.lagged('events', count),
      onClosed: (stream) => this.#streams.delete(stream),
    })
    if (!signal?.aborted) this.#streams.add(stream)
    return stream
  }

  /** Gives events to listeners and iterators. Errors of listeners become uncaught exceptions, but only after all have been called. */
  publish(batch: Published[], thrown: unknown[] = []): void {
    if (this.#lag.events + this.#lag.watch + this.#lag.broadcasts > 0) {
      for (const source of ['events', 'watch', 'broadcasts'] as const) {
        if (this.#lag[source] > 0) batch.push({ type: 'lagged', source, dropped: this.#lag[source] })
        this.#lag[source] = 0
      }
    }
    if (this.#held === undefined) for (const published of batch) this.#publishOne(published, thrown)
    else this.#held.push(...batch)
    for (const error of thrown) throwLater(error)
  }

  /** Publishes the events that were held back since the start. From now on events are published at once. */
  readonly release = (): void => {
    const held = this.#held ?? []
    this.#held = undefined
    this.publish(held)
  }

  /** Publishes an error as the event `error`. */
  report(error: Error): void {
    this.publish([{ type: 'error', error }])
  }

  /** Counts what a slow reader will not get. The event `lagged` follows with the next batch, at the latest in the next turn of the loop. */
  lagged(source: 'events' | 'watch', count: number): void {
    if (this.#lag.events + this.#lag.watch === 0) setImmediate(() => this.publish([]))
    this.#lag[source] += count
  }

  /** Counts what the addon dropped, for an event `lagged` in the batch that is being handled. */
  dropped(source: Lagged['source'], count: number): void {
    this.#lag[source] += count
  }

  /** Ends the iterators. */
  end(): void {
    for (const alarm of this.#seedAlarms.values()) alarm.cancel()
    for (const stream of [...this.#streams]) stream.end()
  }

  #publishOne(published: Published, thrown: unknown[]): void {
    if (published instanceof MemberEvent && !this.#isAwaited(published.type)) return
    const event = published instanceof MemberEvent ? toClusterEvent(published) : published
    if (event === undefined) return
    for (const stream of this.#streams) {
      // A slow reader is told in the place of the gap. Here the event would take the place of another one, and so cause the next `lagged`.
      if (!(event.type === 'lagged' && event.source === 'events' && stream.hasGap)) stream.push(event)
    }
    try {
      this.#emit(event)
    } catch (error) {
      thrown.push(error)
    }
  }

  /** Whether anybody gets events of this type. */
  #isAwaited(type: MemberEventName): boolean {
    if (this.#streams.size > 0 || this.#emitter.listenerCount(type) > 0 || this.#log.isWanted('debug'))
      return true
    // Tools that trace all events put their own `emit` in its place.
    return this.#emitter.emit !== EventEmitter.prototype.emit
  }

  #alarm({ code, message, remedy }: Problem): void {
    const alarm = (): void => this.#log.alarm(message, remedy)
    if (code === 'seed-silent' || code === 'seed-unresolved') {
      this.#seedAlarms.get(code)?.cancel()
      this.#seedAlarms.set(code, after(SEED_WARNING_DELAY_MS, alarm).unref())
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
      if (level !== 'none') this.#log.write(level, fields, type)
      emitter.emit(event.type, fields as never)
    } else if (emitter.listenerCount('error') > 0) {
      emitter.emit('error', event.error)
    } else {
      this.#log.write('error', { error: event.error }, event.error.message)
      this.#print(event.error)
      // For listeners of `errorMonitor`, which Node.js calls only if an error also has a listener of its own or is thrown.
      ;(emitter as EventEmitter).emit(errorMonitor, event.error)
    }
  }

  /** Prints the first error of each code, which without a logger nobody would see. There may be one for each message that arrives. */
  #print(error: Error): void {
    const code = error instanceof HearsayError ? error.code : ''
    // The disk is a problem too, which is printed as such.
    if (code === 'ERR_HEARSAY_STORAGE' || this.#printed.has(code)) return
    this.#printed.add(code)
    this.#log.alarm(
      error.message,
      'Further errors of this kind are not printed: listen for the event `error`.',
    )
  }

  #logProblem(type: 'problem' | 'problemEnded', problem: Problem): void {
    const { message: description, ...fields } = problem
    if (type === 'problem') {
      this.#log.write('warn', { description, ...fields }, 'problem detected')
      if (fields.severity === 'error' || PRINTED.has(fields.code)) this.#alarm(problem)
    } else {
      const { severity, remedy, evidence, ...subject } = fields
      this.#log.write('info', { ...subject, description }, 'problem resolved')
      this.#seedAlarms.get(problem.code)?.cancel()
    }
  }
}
