// A roster is one value of the shared state, which only atomic updates change. It therefore has one history, and
// the minority side of a partition cannot change it.
//
// Each member reports its finished copy in an ephemeral key of its own. A change thus takes two atomic updates,
// whatever the number of members.

import {
  argument,
  callable,
  checkName,
  integer,
  number,
  object,
  show,
  wrongArgument,
} from '../../common/check.ts'
import { bindListeners } from '../../common/context.ts'
import { Emitter } from '../../common/emitter.ts'
import { attempt, codeOf, fromNative, HearsayError, throwLater } from '../../common/errors.ts'
import type { Member } from '../../common/member.ts'
import { DELAY_MAX_MS, performance, sleep } from '../../common/timers.ts'
import { signal, type Wait, type WaitOptions } from '../../common/wait.ts'
import { hostOf, type State } from '../../state/state.ts'
import { REMOVE } from '../../state/update.ts'
import type { StateChange } from '../../state/watchers.ts'
import { directoryId, savedDirectoryId } from './directory.ts'
import { listRosterMembers } from './members.ts'
import { type Placement, placementOf } from './placement.ts'
import {
  EMPTY_RECORD,
  findEntry,
  parseRecord,
  type RosterRecord,
  WEIGHT_MAX,
  withChangeCompleted,
  withMember,
  withoutMember,
  withoutRemovedName,
} from './record.ts'
import { RosterStep, type RunningAttempt } from './step.ts'
import type { RosterMember } from './types.ts'

export type { RosterMember }

/** Each member leaves the completion of a change to the member before it for this long. */
const COMPLETION_STAGGER_MS = 1_000

/**
 * Copies to this member's disk the keys that it gains in `next`, and those that it keeps with fewer owners. It
 * must be safe to repeat, and should stop when `signal` is aborted. Calls never overlap.
 *
 * If it throws, it is retried after 250 ms, and then at growing intervals of up to 8 s. An answer to a request must
 * fit in `limits.valueBytesMax`, so copy in batches. A replica also misses the writes made while it was down, which
 * the application must repair.
 */
export type RosterFill = (change: { current: Placement; next: Placement; signal: AbortSignal }) => unknown

/** Timeout and cancellation of a call that changes a roster. */
export interface RosterChangeOptions extends WaitOptions {
  /** Timeout in milliseconds, at least 1. Default: that of `ready`, and then that of `state.update`. */
  timeoutMs?: number | undefined
}

/** Options of {@link Roster.join}. */
export interface RosterJoinOptions extends RosterChangeOptions {
  /** This member's relative share of the keys, above 0 and at most 1,000. Default 1, so pass it at every start. */
  weight?: number | undefined
}

/** The events of a {@link Roster}. */
export interface RosterEvents {
  /** `version` has changed, and with it `owners` or `next`. */
  change: []
}

/** @internal What a {@link Roster} needs of its cluster. */
export interface RosterHost {
  /** The state of the namespace that has all rosters. */
  state(): State
  self(): Member
  liveNames(): ReadonlySet<string>
  ready(options: WaitOptions): Promise<void>
  /** Whether this member has the name that its options give it, and so keeps it after a restart. */
  readonly hasFixedName: boolean
  readonly storagePath: string | undefined
  /** Reports an error that has no caller to throw to. */
  failed(error: HearsayError): void
  stepFailed(roster: string, error: unknown): void
}

const changeShape = { timeoutMs: integer(1, DELAY_MAX_MS), signal }
const changeOptions = object(changeShape)
const weight = number(
  `a number above 0 and at most ${WEIGHT_MAX}`,
  (value) => value > 0 && value <= WEIGHT_MAX,
)
const joinOptions = object({ ...changeShape, weight })

/** Returns a function that provides the options of each wait of a call, so that they share one timeout. */
function shareTimeout({ timeoutMs, signal }: Wait): () => WaitOptions {
  const deadline = timeoutMs === undefined ? undefined : performance.now() + timeoutMs
  return () => ({ signal, timeoutMs: deadline && Math.max(1, Math.floor(deadline - performance.now())) })
}

function startOptionError(requirement: string): HearsayError {
  const why = 'to join a roster, so that this member keeps its place after a restart'
  return new HearsayError('ERR_HEARSAY_OPTION', `${requirement} in Cluster.start ${why}`)
}

/** Every state key of a roster begins with its name and U+0000. */
const describeKey = (key: string): string => `the roster ${show(key.slice(0, key.indexOf('\0')))}`

/**
 * A zone-aware hash ring for data on disk, created by `cluster.roster`. Its members stay through restarts, outages
 * and partitions, until they are removed.
 *
 * Read from a quorum of `owners`. Write to a quorum of `owners`, and while `next` is set, also to a quorum of
 * `next.owners`.
 *
 * A roster has at most 1,000 members, with a total weight of at most 10,000. Neither `leave` nor `forceLeave`
 * removes one, and a restore never changes a valid roster. If the stored roster is malformed, members emit `error`
 * and keep the last valid one. Changes then reject with `ERR_HEARSAY_CODEC`, until you restore the namespace
 * `hearsay/rosters` from a backup.
 */
export class Roster extends Emitter<RosterEvents> {
  readonly #host: RosterHost
  readonly #state: State
  readonly #name: string
  /** The key of the record. The key of a member's report is this key followed by the member's name. */
  readonly #key: string
  readonly #closing = new AbortController()
  readonly #filling: RosterStep
  readonly #completing: RosterStep
  #record = EMPTY_RECORD
  #current = placementOf([])
  #next: Placement | undefined
  /** The members of `next` that have not reported their copy. */
  #unfilled = new Set<string>()
  #joined: { name: string; directory: string; fill: RosterFill } | undefined
  /** The ID in this member's directory, or `null` if it has none. Undefined until it has been read. */
  #directory: string | null | undefined
  /** Whether the record lists this member with the directory that it joined with. */
  #isListed = false

  /** @internal Use `cluster.roster()`. */
  constructor(host: RosterHost, name: string) {
    super()
    this.#host = host
    this.#state = host.state()
    hostOf(this.#state).describeKey = describeKey
    this.#name = name
    this.#key = `${name}\0`
    const failed = (error: unknown): void => host.stepFailed(name, error)
    this.#filling = new RosterStep((version, signal) => this.#fill(version, signal), failed)
    this.#completing = new RosterStep((version, signal) => this.#complete(version, signal), failed)
    void this.#follow(this.#state.watch(this.#key, { signal: this.#closing.signal }))
    this.#refresh()
  }

  /**
   * Returns up to `n` members that have the data of a key, live or not. Every zone is used before one repeats.
   *
   * Zones come before weights: with three zones and `n` of 3, each zone stores all keys. Members without a `zone`
   * tag count as one zone.
   *
   * A member that has lost its directory is omitted, and not replaced, until it has copied its data again. The
   * list is empty before the first `join`.
   */
  owners(key: string, n: number): string[] {
    return this.#current.owners(key, n)
  }

  /** The placement after the pending change, or `undefined` if no change is pending. */
  get next(): Placement | undefined {
    return this.#next
  }

  /**
   * Increases whenever `owners` or `next` change, and is 0 before the first `join`. Send it with each call to a
   * replica, which passes it to {@link Roster.accepts}.
   */
  get version(): number {
    return this.#record.version
  }

  /**
   * Returns whether this member may serve a call that was routed with this `version`: it has joined, and has the
   * same version. Read or write in the same turn of the event loop. A rejected caller should route its call again.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` unless `version` is a number.
   * @example
   * ```ts
   * const users = cluster.roster('users')
   * const rows = new Map<string, string>()
   * cluster.respond('read', (request) => {
   *   const { version, key } = request as { version: number; key: string }
   *   return users.accepts(version) ? { row: rows.get(key) } : 'retry'
   * })
   * ```
   */
  accepts(version: number): boolean {
    if (typeof version !== 'number') throw wrongArgument('version', "the caller's roster.version", version)
    // A request can overtake the event of a change that this member has already stored.
    if (version > this.version) attempt(() => this.#adopt(this.#read()))
    return this.#isListed && version === this.version
  }

  /** Lists the members, sorted by name. */
  members(): RosterMember[] {
    return listRosterMembers(this.#record, this.#unfilled, this.#host.liveNames())
  }

  /**
   * Adds this member to the roster, unless it is listed with the same directory, weight and zone. Call it at every
   * start. It resolves once the member is listed, which can be before it owns keys.
   *
   * `fill` then runs for each change of the roster, and is retried if it throws. A change takes effect when `fill`
   * has returned on all remaining members, so a listed member that does not call `join` blocks it. The first member
   * of a roster has nothing to copy. A call with another weight or `zone` tag begins a change, also while running.
   *
   * @throws `ERR_HEARSAY_OPTION` without the options `name` and `storage`, `ERR_HEARSAY_NAME_CONFLICT` if this
   * member was removed, `ERR_HEARSAY_BUSY` if the roster is full, `ERR_HEARSAY_STORAGE`, or the errors of `ready`.
   * If the roster must change, also the errors of `state.update`.
   */
  async join(fill: RosterFill, options?: RosterJoinOptions): Promise<void> {
    argument(callable, fill, 'fill')
    const { weight = 1, ...wait } = joinOptions(options ?? {}, 'join')
    const { hasFixedName, storagePath } = this.#host
    if (!hasFixedName) throw startOptionError('name must be set to a unique name')
    if (storagePath === undefined) throw startOptionError('storage must be set')
    const remaining = shareTimeout(wait)
    await this.#host.ready(remaining())
    const { name, zone } = this.#host.self()
    const directory = directoryId(storagePath, this.#name, name)
    this.#directory = directory
    const add = (record: RosterRecord): RosterRecord =>
      withMember(record, { name, weight, zone: zone || null, directory }, this.#name)
    const stored = this.#read()
    // A plain restart changes nothing, so it needs no quorum.
    if (add(stored) !== stored) {
      await this.#update(add, remaining())
      await this.#state.flush(remaining())
    }
    this.#joined = { name, directory, fill }
    this.#adopt(this.#read())
  }

  /**
   * Begins to remove a member, live or lost. It stays in `owners` until the others have copied its data. From then
   * on, `join` rejects its name until {@link Roster.forget}, or until 1,000 later removals.
   *
   * @throws `ERR_HEARSAY_UNKNOWN_MEMBER`, `ERR_HEARSAY_ARGUMENT` for the last member, or the errors of `state.update`.
   */
  async remove(name: string, options?: RosterChangeOptions): Promise<void> {
    checkName(name)
    const wait = changeOptions(options ?? {}, 'remove')
    await this.#update((record) => withoutMember(record, name, this.#name), wait)
  }

  /**
   * Lets a removed member join again. Delete its data first, or rows that were deleted since can return.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` while the member is in the roster, or the errors of `state.update`.
   */
  async forget(name: string, options?: RosterChangeOptions): Promise<void> {
    checkName(name)
    const wait = changeOptions(options ?? {}, 'forget')
    await this.#update((record) => withoutRemovedName(record, name, this.#name), wait)
  }

  /** @internal The recent failures of this member's part of the pending change, oldest first. */
  get failures(): readonly { error: unknown }[] {
    return [...this.#filling.failures, ...this.#completing.failures]
  }

  /** @internal The call of `fill` that has not settled yet. */
  get runningFill(): RunningAttempt | undefined {
    return this.#filling.running
  }

  /** @internal The owners that have lost their directory, until a change gives them their keys again. */
  lostCopies(): { lost: string[]; isOwn: boolean } {
    // A member is synced, and so would be ready, before the event of its first record arrives.
    const record = (this.version === 0 && attempt(() => this.#read())) || this.#record
    const ownName = this.#host.self().name
    const lost = record.current
      .filter(
        ({ name, directory }) => directory === null || (name === ownName && this.#lacks(name, directory)),
      )
      .map(({ name }) => name)
    return { lost, isOwn: lost.includes(ownName) }
  }

  /** Whether this member has another directory than the listed one. The record says so only after `join`. */
  #lacks(ownName: string, listed: string): boolean {
    const { storagePath } = this.#host
    if (storagePath === undefined) return false
    if (this.#directory === undefined)
      this.#directory = attempt(() => savedDirectoryId(storagePath, this.#name, ownName))
    return this.#directory !== undefined && this.#directory !== listed
  }

  /** @internal Stops following the state, and aborts `fill`. */
  close(): void {
    this.#closing.abort()
    this.#isListed = false
    this.#scheduleSteps()
  }

  #read(): RosterRecord {
    return parseRecord(this.#state.get(this.#key), this.#name)
  }

  async #update(change: (record: RosterRecord) => RosterRecord, wait: WaitOptions): Promise<void> {
    const apply = (value: unknown): RosterRecord | typeof REMOVE => {
      const changed = change(parseRecord(value, this.#name))
      return changed === EMPTY_RECORD ? REMOVE : changed
    }
    await this.#state.update(this.#key, apply, wait)
    this.#refresh()
  }

  async #follow(changes: AsyncIterable<StateChange>): Promise<void> {
    try {
      for await (const { key, value } of changes) {
        if (key === this.#key) this.#refresh()
        else this.#noteReport(key.slice(this.#key.length), value)
      }
    } catch (error) {
      if (!this.#closing.signal.aborted) this.#reportError(error)
    }
  }

  /** Adopts the stored record. If that is malformed, the last valid record stays in use. */
  #refresh(): void {
    try {
      this.#adopt(this.#read())
    } catch (error) {
      this.#reportError(error)
    }
  }

  #reportError(error: unknown): void {
    if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') this.#host.failed(fromNative(error))
  }

  #adopt(record: RosterRecord): void {
    if (this.#closing.signal.aborted) return
    const hasChanged = record.version !== this.version
    this.#record = record
    if (hasChanged) {
      this.#current = placementOf(record.current)
      this.#next = record.next && placementOf(record.next)
      const names = record.next?.map(({ name }) => name) ?? []
      this.#unfilled = new Set(names.filter((name) => !this.#hasReported(name)))
    }
    const joined = this.#joined
    const listed = joined && (findEntry(record.next, joined.name) ?? findEntry(record.current, joined.name))
    this.#isListed = listed !== undefined && listed.directory === joined?.directory
    this.#scheduleSteps()
    try {
      if (hasChanged) this.emit('change')
    } catch (error) {
      throwLater(error)
    }
  }

  #hasReported(name: string): boolean {
    return attempt(() => this.#state.get(this.#key + name)) === this.version
  }

  #noteReport(name: string, version: unknown): void {
    if (version === this.version) this.#unfilled.delete(name)
    // The change can be older than the report that `#adopt` has read.
    else if (findEntry(this.#record.next, name) && !this.#hasReported(name)) this.#unfilled.add(name)
    this.#scheduleSteps()
  }

  #scheduleSteps(): void {
    const pending = this.#isListed && this.#next !== undefined ? this.version : undefined
    this.#filling.setDue(this.#unfilled.has(this.#joined?.name ?? '') ? pending : undefined)
    this.#completing.setDue(this.#unfilled.size === 0 ? pending : undefined)
  }

  async #fill(version: number, signal: AbortSignal): Promise<void> {
    const [joined, current, next] = [this.#joined, this.#current, this.#next]
    if (joined === undefined || next === undefined) return
    // Replicas that do not know of the change yet would reject the copy.
    await this.#state.spread(this.#key, { signal })
    signal.throwIfAborted()
    await joined.fill({ current, next, signal })
    signal.throwIfAborted()
    this.#state.set(this.#key + joined.name, version, { ephemeral: true })
  }

  async #complete(version: number, signal: AbortSignal): Promise<void> {
    const rank = this.#record.next?.findIndex(({ name }) => name === this.#joined?.name) ?? -1
    if (rank < 0) return
    if (rank > 0) await sleep(rank * COMPLETION_STAGGER_MS, { ref: false, signal })
    // The update takes no signal, because its own write aborts this step.
    await this.#update((record) => withChangeCompleted(record, version), {})
  }
}

bindListeners(Roster.prototype, ['change'])
