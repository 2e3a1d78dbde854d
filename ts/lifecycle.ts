import { closeSync } from 'node:fs'
import { drain } from './addon/drain.ts'
import { MemberEvent, type NativeEvent, readMember } from './addon/packed.ts'
import { offAbort, onAbort } from './common/abort.ts'
import { dataHandoversOf, handOverDataFinally } from './common/attached.ts'
import { AbortError, attempt, callAddon, HearsayError, stoppedError } from './common/errors.ts'
import type { Member } from './common/member.ts'
import { BULK_TRIPS } from './common/round-trips.ts'
import { IS_NODE } from './common/runtime.ts'
import { after, performance, setImmediate } from './common/timers.ts'
import { outsideTrace } from './common/untraced.ts'
import { type ClusterFacade, type ComponentHost, Components, type Phase } from './components.ts'
import { postponeLeave, shouldPostponeLeave } from './coordination/last-voter.ts'
import { warnOfReadableStore } from './health/store-mode.ts'
import { internalsOf, limitReporterOf, roundTripsOf } from './internals.ts'
import type { Published } from './members/announcer.ts'
import { awaitArrivingState } from './members/arriving-state.ts'
import { toClusterEvent } from './members/events.ts'
import { fatalErrorOf, Lifetime } from './members/lifetime.ts'
import { logEvent, warnOfUnreleasedLocks, warnOfUnsavedWrites } from './members/log-records.ts'
import { isLocalAddress, loopbackRejection } from './members/loopback.ts'
import { PortSharing } from './members/port-sharing.ts'
import { TurnLimit } from './messages/pacing.ts'
import { READS_STREAMS } from './messages/transport.ts'
import { binding, type NativeCluster } from './native.ts'
import type { Metrics } from './operation/metrics/metrics.ts'
import type { OperatedCluster } from './operation/operated.ts'
import { serveOperators } from './operation/operator/attach.ts'
import { nativeOptions, startFailure } from './options/addon.ts'
import type { CheckedOptions } from './options/check.ts'
import { warnOfMistakes } from './options/mistakes.ts'

/** The default timeout of each phase of `leave` on a LAN. */
const LEAVE_TIMEOUT_MS = 2_000
/** The limits of the addon's event queue, which `crates/addon/src/events.rs` enforces. */
const QUEUED_EVENTS_MAX = 8_192
const QUEUED_DIRECT_BYTES_MAX = 64 << 20

/** Starts and stops one member, and dispatches the addon's events to its components in between. */
export class Lifecycle implements ComponentHost {
  readonly native: NativeCluster
  readonly components: Components

  readonly #cluster: ClusterFacade & OperatedCluster
  readonly #options: CheckedOptions
  readonly #lifetime: Lifetime
  readonly #portSharing = new PortSharing()
  readonly #turn = new TurnLimit()
  readonly #stopped = Promise.withResolvers<void>()
  /** The seeds that `start` has found to be on other machines, while this member is on loopback. */
  readonly #remoteSeeds = new Set<string>()
  #phase: Phase = 'starting'
  #stopReason: Error | undefined
  #storageFailure = ''
  /**
   * Settles when the current step of `start` completes: first the driver's start, then the join. Rejected if
   * the member stops.
   */
  #pendingStartStep: PromiseWithResolvers<void> | undefined
  /** The initial join, which bootstraps a cluster if `seeds` is empty. Undefined for a discovery function. */
  #firstJoin: Promise<void> | undefined
  /**
   * Settles when caches and rate limits have been handed over to other members, and the locks have been
   * released. Concurrent calls of `leave` all wait for this one promise.
   */
  #preparingLeave: Promise<unknown> | undefined
  #self: Member | undefined
  #lastMetrics: Metrics | undefined

  /** Starts the driver, which is the addon's thread that runs the protocol. Call {@link start} next. */
  constructor(cluster: ClusterFacade & OperatedCluster, options: CheckedOptions) {
    this.#cluster = cluster
    this.#options = options
    const native = { ...nativeOptions(options), readsStreams: READS_STREAMS }
    this.native = callAddon(binding(), (addon) =>
      addon.NativeCluster.start(native, () => outsideTrace(this.#wake)),
    )
    this.#lifetime = new Lifetime(Boolean(options.storage), () => this.#releaseAfterStop(stoppedError()))
    this.components = new Components(cluster, options, this)
    internalsOf(cluster).stopped = this.stopped
  }

  get phase(): Phase {
    return this.#phase
  }

  get stopReason(): Error | undefined {
    return this.#stopReason
  }

  get storageFailure(): string {
    return this.#storageFailure
  }

  /** Resolves when the member has stopped and has freed its sockets and files. */
  get stopped(): Promise<void> {
    return this.#stopped.promise
  }

  /** The timer that keeps the process alive while the member runs. */
  get keepAlive(): NodeJS.Timeout {
    return this.#lifetime.keepAlive
  }

  /**
   * Whether the addon accepts calls. This includes the `leaving` phase, so that request handlers can finish.
   */
  get #isActive(): boolean {
    return this.#phase === 'running' || this.#phase === 'leaving'
  }

  get #isStopping(): boolean {
    return this.#phase === 'stopping' || this.#phase === 'stopped'
  }

  running(): NativeCluster {
    if (!this.#isActive) throw stoppedError(this.#stopReason)
    return this.native
  }

  call<T>(call: (native: NativeCluster) => T): T {
    return callAddon(this.running(), call)
  }

  callOr<T, F = T>(fallback: F, call: (native: NativeCluster) => T): T | F {
    if (!this.#isActive) return fallback
    return attempt(() => call(this.native)) ?? fallback
  }

  /**
   * Returns this member's name, address and tags. After the member has stopped, returns the last known
   * values.
   */
  self(): Member {
    // The call can fail if the addon's thread has exited and its `stopped` event is still queued.
    this.#self = readMember(this.callOr(null, (native) => native.me())) ?? this.#self
    if (this.#self === undefined) throw stoppedError(this.#stopReason)
    return this.#self
  }

  /**
   * Returns the current metrics. After the member has stopped, returns the metrics that were saved at that
   * time.
   */
  metrics(): Metrics {
    if (this.#isActive) return this.components.metrics()
    if (this.#lastMetrics === undefined) throw stoppedError(this.#stopReason)
    return { ...structuredClone(this.#lastMetrics), ...this.components.lockObserver.metrics() }
  }

  /**
   * Waits until the addon's driver thread has started, and then for the first attempt to join the cluster.
   */
  async start(): Promise<void> {
    const { signal, seeds, joinTimeoutMs } = this.#options
    const { health, joining, log, waiters } = this.components
    const started = Promise.withResolvers<void>()
    this.#pendingStartStep = started
    onAbort(signal, this.#stopOnAbort)
    try {
      await started.promise
      this.#throwIfStopped()
      await this.#portSharing.admitted(waiters)
      this.#throwIfStopped()
      this.#registerInternalResponders()
      this.callOr(undefined, (native) => native.watchEventLoop(() => outsideTrace(this.#answerPing), IS_NODE))
      log.onWanted((wanted) => this.callOr(undefined, (native) => native.setNotes(wanted)))
      const joined = Promise.withResolvers<void>()
      this.#pendingStartStep = joined
      warnOfMistakes(this.#options, log)
      warnOfReadableStore(this.#options.storage?.path, log)
      health.update()
      const join = typeof seeds === 'function' ? joining.discover(seeds) : this.#firstJoin
      // Workers that start together need their seeds to become synced, so both waits run concurrently.
      const synced = this.#portSharing.synced(waiters, joinTimeoutMs)
      Promise.all([join, synced]).then(() => joined.resolve(), joined.reject)
      await joined.promise
      this.#stopIfSeedsAreRemote()
      this.#throwIfStopped()
      if (this.#options.waitsForState && !waiters.reached({ members: 1, ready: true })) {
        await awaitArrivingState({ waiters, pagesReceived: () => this.#pagesReceived() })
        this.#throwIfStopped()
      }
    } finally {
      this.#pendingStartStep = undefined
      offAbort(signal, this.#stopOnAbort)
    }
    if (typeof seeds === 'function') joining.follow(seeds)
    health.started()
    setImmediate(this.#deliverBuffered)
  }

  /**
   * Leaves the cluster gracefully, and resolves when the member has stopped. The timeout applies twice: to
   * handing over caches and locks, and then to the addon's own leave.
   */
  async leave(chosenMs: number | undefined): Promise<void> {
    const phaseMs = chosenMs ?? roundTripsOf(this.#cluster).timeoutMs(LEAVE_TIMEOUT_MS, { trips: BULK_TRIPS })
    const { claiming, joining, locks, waiters } = this.components
    const hasWork =
      this.#preparingLeave !== undefined || dataHandoversOf(this.#cluster).length > 0 || locks.areHeld
    if (this.#phase === 'running' && (hasWork || shouldPostponeLeave(this, this.#voterDeadline(phaseMs)))) {
      this.#preparingLeave ??= this.#prepareLeave(phaseMs)
      await this.#preparingLeave
    }
    if (this.#phase === 'running') {
      const timeoutMs = phaseMs + this.#unusedShutdownMs
      this.#phase = 'leaving'
      this.#saveSelfAndMetrics()
      this.#lifetime.expectStop(timeoutMs)
      claiming.leave()
      this.components.keptLists?.retire()
      locks.end(stoppedError())
      waiters.leave(stoppedError())
      joining.end()
      try {
        this.native.leave(timeoutMs)
      } catch {
        this.native.stop()
      }
    }
    await this.stopped
  }

  /** The remaining `timeoutMs` of a `shutdown` whose servers have closed, which extends the leave. */
  get #unusedShutdownMs(): number {
    return Math.max(0, Math.floor((internalsOf(this.#cluster).shutdownDeadline ?? 0) - performance.now()))
  }

  /** Until when the last voter may wait. If it were killed, not even a voter that returns would get the quorum. */
  #voterDeadline(phaseMs: number): number {
    const { dockerDeadline = Number.POSITIVE_INFINITY } = internalsOf(this.#cluster)
    return Math.min(performance.now() + phaseMs + this.#unusedShutdownMs, dockerDeadline)
  }

  /**
   * How long a lock without a function may delay the leave. Its holder may never release it, which must not get the
   * process killed before it has left.
   */
  #handleTimeoutMs(phaseMs: number): number {
    const { dockerDeadline, waitedForHoldersMs = 0 } = internalsOf(this.#cluster)
    if (dockerDeadline === undefined) return Math.max(phaseMs - waitedForHoldersMs, this.#unusedShutdownMs)
    return Math.max(0, dockerDeadline - performance.now())
  }

  readonly #revokeHandles = (): void => {
    const { locks, log } = this.components
    warnOfUnreleasedLocks(log, locks.revokeHandles())
  }

  /** Waits for the holders of locks and for another voter, and transfers caches and rate limits. */
  async #prepareLeave(phaseMs: number): Promise<void> {
    const { locks } = this.components
    const overdue = after(this.#handleTimeoutMs(phaseMs), this.#revokeHandles).unref()
    void this.stopped.then(() => overdue.cancel())
    // Wait for long jobs first, because data that changes after its transfer would be lost.
    if (this.#unusedShutdownMs > 0) {
      await locks.stepDown(stoppedError(), this.#unusedShutdownMs)
      await postponeLeave(this, this.#voterDeadline(phaseMs), internalsOf(this.#cluster).shutdownDeadline)
      // Concurrent handovers would send the same data twice.
      await internalsOf(this.#cluster).firstHandOver
    }
    if (this.#phase !== 'running') return
    const timeoutMs = phaseMs + this.#unusedShutdownMs
    await Promise.all([
      locks.stepDown(stoppedError(), timeoutMs),
      handOverDataFinally(this.#cluster, timeoutMs),
      postponeLeave(this, this.#voterDeadline(phaseMs)),
    ])
    // The wait for the locks can time out just before `overdue`.
    this.#revokeHandles()
  }

  /** Stops the driver without notifying other members, and rejects all pending calls. */
  stop(reason: Error): void {
    if (this.#isStopping) return
    if (this.#phase === 'running') this.#saveSelfAndMetrics()
    this.#phase = 'stopping'
    this.components.locks.end(stoppedError(reason))
    this.#lifetime.expectStop(0)
    this.native.stop()
    this.#rejectPending(reason)
  }

  /** Registers hearsay's own request handlers, which serve `cluster.claim` and the command line. */
  #registerInternalResponders(): void {
    const { claiming, log, router } = this.components
    claiming.serve()
    serveOperators(this.#cluster, router, (error) =>
      log.write('warn', { error }, 'an operator request failed'),
    )
  }

  #pagesReceived(): number {
    return this.callOr(0, () => {
      const { join, transfer } = this.metrics()
      return join.pagesReceived + transfer.pagesReceived
    })
  }

  /** Stops a member on loopback that can contact none of its seeds, so that no peer could reject it. */
  #stopIfSeedsAreRemote(): void {
    const { seeds } = this.components.joining
    if (seeds[0] !== undefined && seeds.every((seed) => this.#remoteSeeds.has(seed)))
      this.stop(loopbackRejection(seeds[0]))
  }

  #throwIfStopped(): void {
    if (this.#phase !== 'running') throw this.#stopReason ?? stoppedError()
  }

  readonly #stopOnAbort = (): void => {
    this.stop(new AbortError(this.#options.signal?.reason))
  }

  /**
   * Delivers the events and messages that were buffered during `start`. It runs one event loop turn after
   * `start` resolves, so that the application can add its listeners and subscribers first.
   */
  readonly #deliverBuffered = (): void => {
    const { announcer, router } = this.components
    announcer.release()
    const thrown: unknown[] = []
    router.deliverBuffered(thrown)
    announcer.publish([], thrown)
  }

  readonly #answerPing = (): void => this.components.peerView.handlePing()

  /** The addon calls this once per burst. Node.js makes up to 1,000 such calls in one turn of the event loop. */
  readonly #wake = (): void => {
    if (this.#turn.hasTime()) this.#drainEvents()
    else setImmediate(this.#drainEvents)
  }

  /** Handles the events and messages that the addon has queued. */
  readonly #drainEvents = (): void => {
    const { events, more } = drain(this.native)
    if (more) setImmediate(this.#drainEvents)
    this.#dispatchBatch(events)
    if (this.#isActive) this.components.router.transport.drain(this.native)
  }

  /**
   * Updates the components first, then emits the public events, so that listeners see the result of the whole
   * batch.
   */
  #dispatchBatch(events: NativeEvent[]): void {
    const { announcer, log, pending, rings, router, waiters, watchers } = this.components
    const isMuted = this.#isStopping
    const batch: Published[] = []
    const thrown: unknown[] = []
    let failure: HearsayError | undefined
    for (const event of events) {
      // Fast path: this is the most frequent event, and only watchers need it.
      if (event.type === 'changed') {
        watchers.deliver(event.change)
        continue
      }
      this.#dispatchEvent(event)
      failure = fatalErrorOf(event, this.#portSharing) ?? failure
      if (isMuted) continue
      router.handleEvent(event, thrown)
      pending.handleEvent(event)
      const published = event instanceof MemberEvent ? event : toClusterEvent(event)
      if (published !== undefined) batch.push(published)
    }
    if (!isMuted) {
      rings.follow(events, thrown)
      announcer.publish(batch, thrown)
    }
    if (failure !== undefined) {
      // Report only failures after `start` has finished. An earlier failure rejects `start` instead.
      if (this.#phase === 'running' && this.#pendingStartStep === undefined) {
        log.alarm(`the member has stopped: ${failure.message}`, 'Its calls throw ERR_HEARSAY_STOPPED.')
      }
      this.stop(failure)
    }
    if (events.some((event) => event.type === 'stopped')) this.#releaseAfterStop(stoppedError())
    waiters.check()
  }

  /** Passes an event to the component that it concerns. */
  #dispatchEvent(event: NativeEvent) {
    const { announcer, health, joining, locks, log, router } = this.components
    if (event.type === 'seedFailed' && this.#pendingStartStep !== undefined && event.isBeyondLoopback)
      this.#remoteSeeds.add(event.seed)
    switch (event.type) {
      case 'lagged':
        if (event.overflowed > 0) limitReporterOf(this.#cluster)('queued events', QUEUED_EVENTS_MAX)
        if (event.direct > 0)
          limitReporterOf(this.#cluster)('bytes of queued direct messages', QUEUED_DIRECT_BYTES_MAX)
        if (event.messages > 0) health.recordLostMessages(event.messages)
        announcer.dropped('events', event.events)
        announcer.dropped('watch', event.changes)
        return announcer.dropped('broadcasts', event.messages)
      case 'started':
        return this.#handleStarted()
      case 'startFailed':
        return this.#releaseAfterStop(startFailure(event))
      case 'joinEnded':
        // A join that needs no network can finish before the `started` event.
        if (this.#phase === 'starting') this.#firstJoin = Promise.resolve()
        return joining.ended()
      case 'memberDied':
      case 'memberLeft':
        return joining.departed()
      case 'loopbackRejected':
        return this.#handleLoopbackRejection(event.remote)
      case 'seedLookupDue':
        return joining.lookUpSoon()
      case 'lockGranted':
      case 'lockLost':
      case 'lockRefused':
      case 'updateAdvanced':
        return locks.deliver(event)
      case 'adopt':
        if (this.#isStopping) return closeSync(event.fd)
        return router.transport.adopt(this.native, event.stream, event.fd)
      case 'storage':
        this.#storageFailure = event.failure
        if (event.failure !== '') announcer.report(new HearsayError('ERR_HEARSAY_STORAGE', event.failure))
        return health.update()
      case 'stopped':
        // A listener of this batch may exit the process, whose exit handler must not wait for this event again.
        internalsOf(this.#cluster).native = undefined
        return
      case 'problems':
        return health.update()
      case 'writesUnsaved':
        internalsOf(this.#cluster).unsavedKeyCount = event.changes
        return warnOfUnsavedWrites(log, event.changes)
      default:
        return logEvent(log, event, (address) => this.#isUnknownAddress(address))
    }
  }

  #handleStarted(): void {
    if (this.#phase === 'starting') {
      this.#phase = 'running'
      const { bind, seeds } = this.#options
      // Record the bound port here rather than in `start`, because a name conflict later in this batch of
      // events can stop the member before `start` resumes.
      this.#portSharing.started(bind, this.native.localAddress())
      // Start the join timeout only now, because opening the storage and resolving host names could use it
      // up.
      if (Array.isArray(seeds)) this.#firstJoin ??= this.components.joining.wait()
    }
    this.#pendingStartStep?.resolve()
  }

  /**
   * Stops this member because the peer at `remote`, on another machine, cannot reach its loopback address. It
   * leaves gracefully if it may have written.
   */
  #handleLoopbackRejection(remote: string): void {
    if (this.#isStopping || this.#stopReason !== undefined) return
    const isAlone = this.callOr(1, (native) => native.liveCount()) === 1
    // The peer may not have noticed yet that this machine has a new address.
    if (!isAlone && isLocalAddress(remote)) return
    const error = loopbackRejection(remote)
    this.#stopReason = error
    const isStarting = this.#pendingStartStep !== undefined
    if (isStarting && isAlone) {
      // The member has neither writes to replicate nor peers to notify.
      this.stop(error)
      return
    }
    // A pending `start` rejects with the error. After that, only an event can report it.
    if (!isStarting) this.components.announcer.report(error)
    void this.leave(undefined)
  }

  /** Whether this member is running and no live member has this address. */
  #isUnknownAddress(address: string): boolean {
    return this.#phase === 'running' && !this.#cluster.members().some((member) => member.address === address)
  }

  /** Saves `self` and the metrics, which stay readable after the member has stopped. */
  #saveSelfAndMetrics(): void {
    try {
      this.#self = readMember(this.native.me()) ?? this.#self
      this.#lastMetrics = { ...this.components.metrics(), healthy: 0 }
    } catch {
      // The addon's thread has already exited, so keep the values that were saved earlier.
    }
  }

  /** Rejects `start` and all other pending calls. The first reason becomes the cause of all later errors. */
  #rejectPending(reason: Error): void {
    this.#stopReason ??= reason
    this.#pendingStartStep?.reject(reason)
    this.components.close()
  }

  /** Frees the timers and the addon's handle, once the driver has exited. */
  #releaseAfterStop(reason: Error): void {
    if (this.#phase === 'stopped') return
    this.#phase = 'stopped'
    this.#portSharing.stopped()
    this.#rejectPending(reason)
    this.#lifetime.release()
    this.native.close()
    internalsOf(this.#cluster).native = undefined
    this.#stopped.resolve()
  }
}
