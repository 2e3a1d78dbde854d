/**
 * Test clusters: many members in one process on loopback, with fault injection that needs no root privileges.
 *
 * @packageDocumentation
 */

import { isRunning, nativeOf } from './addon/natives.ts'
import { Cluster } from './cluster.ts'
import { argument, integer, notPromise, show, wrongArgument } from './common/check.ts'
import { callAddon, codeOf, HearsayError, messageOf, throwIfAborted } from './common/errors.ts'
import type { NoSchema, SchemaShape } from './common/schema.ts'
import { performance, sleep } from './common/timers.ts'
import { checkWait } from './common/wait.ts'
import { writeBuffersOf } from './common/write-buffers.ts'
import { internalsOf, type WriteBuffer } from './internals.ts'
import type { NativeCluster } from './native.ts'
import { cancelLeaveAtExit } from './operation/leave-now.ts'
import type { ClusterOptions } from './options/options.ts'

/** Maximum members of one test cluster. */
const MEMBERS_MAX = 1_000
/** Maximum members that start concurrently. */
const CONCURRENT_STARTS_MAX = 16
/** How long a new test cluster waits for the initial state transfers. A test may slow them on purpose. */
const STATE_TIMEOUT_MS = 10_000
/** The default timeout of `converged`. Members can take 8 s to notice a partition, and longer on a busy machine. */
const CONVERGED_TIMEOUT_MS = 30_000
/** How often a wait checks the members. */
const POLL_INTERVAL_MS = 25

/** Network faults that one member injects into its own traffic. They last until `heal`. */
export interface Faults {
  /** Blocks all traffic between this member and these `ip:port` addresses, in addition to earlier cuts. */
  cut(addresses: readonly string[]): void
  /** Drops each datagram that this member sends or receives with this probability, from 0 to 1. */
  loss(probability: number): void
  /** Delays everything that this member sends or receives by `ms` milliseconds, from 0 to 60,000. */
  delay(ms: number): void
  /** Removes all faults. */
  heal(): void
}

/** The traffic that each member blocks until `heal`: all of it, or that of some addresses. */
const blockedBy = new WeakMap<object, 'all' | ReadonlySet<string>>()

function recordCut(cluster: object, addresses: readonly string[]): void {
  const before = blockedBy.get(cluster) ?? []
  if (before !== 'all') blockedBy.set(cluster, new Set([...before, ...addresses]))
}

/** Divides members into the sides of the injected partitions. Two members that a third can relay for are on one side. */
function sidesOf<C extends Cluster>(members: readonly C[]): Set<C>[] {
  const addresses = new Map(members.map((member) => [member, member.self.address]))
  const blocks = (from: C, to: C): boolean => {
    const blocked = blockedBy.get(from)
    return blocked === 'all' || blocked?.has(addresses.get(to) ?? '') === true
  }
  const rest = new Set(members)
  const sides: Set<C>[] = []
  for (const first of rest) {
    const side = new Set([first])
    for (const member of side) {
      rest.delete(member)
      // The outer loop also visits the members that this one adds.
      for (const other of rest) if (!blocks(member, other) && !blocks(other, member)) side.add(other)
    }
    sides.push(side)
  }
  return sides
}

function injectFault(cluster: object, fault: (native: NativeCluster) => void): void {
  callAddon(nativeOf(cluster), fault)
}

function checkRange(value: unknown, name: string, max: number): number {
  if (typeof value === 'number' && value >= 0 && value <= max) return value
  throw wrongArgument(name, `a number in 0..${max}`, value)
}

/**
 * Returns the fault injector of a running member, for tests with separate processes.
 *
 * @example
 * ```ts
 * import { faults } from 'hearsay/testing'
 *
 * faults(cluster).loss(0.1)
 * ```
 */
export function faults<S extends SchemaShape>(cluster: Cluster<S>): Faults {
  return {
    cut: (addresses) => {
      injectFault(cluster, (native) => native.faultCut([...addresses]))
      recordCut(cluster, addresses)
    },
    loss: (probability) => {
      const p = checkRange(probability, 'loss', 1)
      injectFault(cluster, (native) => native.faultLoss(p, p))
    },
    delay: (ms) => {
      const each = checkRange(ms, 'delay', 60_000)
      injectFault(cluster, (native) => native.faultDelay(each, each))
    },
    heal: () => {
      injectFault(cluster, (native) => native.faultHeal())
      blockedBy.delete(cluster)
    },
  }
}

/**
 * Returns the `bind` option for a restarted member, with port 0 replaced by the port of its previous
 * `address`.
 */
function bindWithPreviousPort(address: string, bind = '127.0.0.1:0'): string {
  return bind.replace(/:0$/, address.slice(address.lastIndexOf(':')))
}

/** The `Cluster.start` options for every test member, or a function from a member's index to its options. */
export type TestOptions = ClusterOptions | ((index: number) => ClusterOptions)

/**
 * Several members in this process, with fault injection. Methods identify a member by its index in start
 * order.
 */
export class TestCluster<S extends SchemaShape = NoSchema> {
  /** All members by index, including killed ones. */
  readonly clusters: Cluster<S>[] = []
  readonly #options: (index: number) => ClusterOptions
  readonly #stopped = new Set<number>()
  /** The options with which each member was last started, without the default seed. */
  readonly #startedWith: ClusterOptions[] = []

  /** Use {@link createTestCluster}. */
  constructor(options?: TestOptions) {
    this.#options = typeof options === 'function' ? options : () => options ?? {}
  }

  /**
   * Starts one more member, which joins through the first running one. `options` override those of the test
   * cluster.
   */
  async add(options?: ClusterOptions): Promise<Cluster<S>> {
    const [cluster] = await this.#addMembers(1, options)
    return cluster as Cluster<S>
  }

  /** @internal Starts `count` members: the first one alone, then the others in batches. */
  async begin(count: number): Promise<void> {
    await this.#addMembers(1)
    while (this.clusters.length < count)
      await this.#addMembers(Math.min(CONCURRENT_STARTS_MAX, count - this.clusters.length))
    await Promise.all(this.clusters.map((cluster) => cluster.waitFor({ members: count, timeoutMs: 60_000 })))
    // A member that is partitioned during its initial state transfer would not become ready. Unlike `ready`,
    // `mayLock` also holds for a member whose store is too small for the state.
    const hasState = (cluster: Cluster<S>): boolean =>
      callAddon(nativeOf(cluster), (native) => native.mayLock())
    const until = performance.now() + STATE_TIMEOUT_MS
    while (!this.running.every(hasState) && performance.now() < until) await sleep(POLL_INTERVAL_MS)
  }

  async #addMembers(count: number, options?: ClusterOptions): Promise<Cluster<S>[]> {
    const from = this.clusters.length
    const starts = Array.from({ length: count }, async (_, i) => {
      const all: ClusterOptions = {
        name: `m${from + i}`,
        profile: 'local',
        ...notPromise(this.#options(from + i)),
        ...notPromise(options),
      }
      return { all, cluster: await this.#startMember(all) }
    })
    const settled = await Promise.allSettled(starts)
    for (const start of settled) {
      if (start.status === 'rejected') continue
      this.clusters.push(start.value.cluster)
      this.#startedWith.push(start.value.all)
    }
    for (const start of settled) if (start.status === 'rejected') throw start.reason
    // Before it bootstraps the lock voters, a member normally waits in case unknown members hold locks. Skip
    // that wait, because each test member joins through a running one.
    this.#injectIntoRunning(this.clusters.slice(from), (native) => native.skipBootstrapWait())
    return this.clusters.slice(from)
  }

  async #startMember(options: ClusterOptions): Promise<Cluster<S>> {
    const seed = this.running[0]?.self.address
    // A worker of PM2 or `node:cluster` needs an explicit address.
    const { bind = '127.0.0.1:0' } = options
    const cluster = await Cluster.start<S>({
      ...(seed === undefined ? {} : { seeds: [seed] }),
      ...options,
      bind,
    })
    // The whole cluster ends with this process, so a leave would only wait for partitioned members.
    cancelLeaveAtExit(cluster)
    return cluster
  }

  /**
   * Replaces a member with a new process instance that has the same index, name, address and options.
   * `options` override the latter.
   *
   * A member that is still running is killed first. For a graceful restart, await its `leave()` before. The
   * new member has no faults of its own, and gets another port if its previous one has been taken.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` for an unknown index, or the errors of `Cluster.start`. The member then
   * stays stopped.
   * @example
   * ```ts
   * import { createTestCluster } from 'hearsay/testing'
   *
   * await using members = await createTestCluster(3)
   * const restarted = await members.restart(1)
   * await restarted.ready()
   * ```
   */
  async restart(index: number, options?: ClusterOptions): Promise<Cluster<S>> {
    const { address } = this.#memberAt(index).self
    const all = { ...this.#startedWith[index], ...notPromise(options) }
    await this.kill(index)
    const cluster = await this.#startMember({ ...all, bind: bindWithPreviousPort(address, all.bind) }).catch(
      (error) => {
        if (codeOf(error) !== 'ERR_HEARSAY_BIND') throw error
        return this.#startMember(all)
      },
    )
    this.clusters[index] = cluster
    this.#startedWith[index] = all
    this.#stopped.delete(index)
    return cluster
  }

  /** The running members, in start order. */
  get running(): Cluster<S>[] {
    return this.clusters.filter((cluster, index) => !this.#stopped.has(index) && isRunning(cluster))
  }

  /** Blocks all traffic between two members. As with all faults, stopped members are ignored. */
  cut(a: number, b: number): void {
    this.partition([a], [b])
  }

  /** Blocks all traffic between one member and all others. */
  isolate(index: number): void {
    this.#injectIntoRunning([this.#memberAt(index)], (native) => native.faultIsolate())
    blockedBy.set(this.#memberAt(index), 'all')
  }

  /**
   * Blocks all traffic between members of different groups. Members in no group still reach all others.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` for fewer than two groups, which would block nothing.
   */
  partition(...groups: readonly (readonly number[])[]): void {
    const named = groups.map((group) => group.map((index) => this.#memberAt(index)))
    if (named.length < 2) {
      const remedy = 'list both sides, as in partition([0], [1, 2]), or call isolate(0)'
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', `partition needs at least two groups: ${remedy}`)
    }
    for (const group of named) {
      const others = named.filter((other) => other !== group).flat()
      const addresses = others.map((other) => other.self.address)
      this.#injectIntoRunning(group, (native) => native.faultCut(addresses))
      for (const member of group) recordCut(member, addresses)
    }
  }

  /** Drops each datagram between running members with this probability, from 0 to 1. */
  loss(probability: number): void {
    const p = checkRange(probability, 'loss', 1)
    this.#injectIntoRunning(this.clusters, (native) => native.faultLoss(p, 0))
  }

  /** Delays all traffic between running members by `ms` milliseconds, from 0 to 60,000. */
  delay(ms: number): void {
    const each = checkRange(ms, 'delay', 60_000)
    this.#injectIntoRunning(this.clusters, (native) => native.faultDelay(each, 0))
  }

  /** Removes all faults. */
  heal(): void {
    this.#injectIntoRunning(this.clusters, (native) => native.faultHeal())
    for (const member of this.clusters) blockedBy.delete(member)
  }

  /**
   * Waits until all running members see exactly each other as alive and with the same tags, and have equal
   * replicas. Their rings and load-balanced requests then use these members and tags.
   *
   * During a partition this applies to each side, so it waits until each side has declared the others dead.
   * The replicas include all additions to counters that were made before the call.
   *
   * @throws `ERR_HEARSAY_TIMEOUT` after `timeoutMs` (default 30,000). The message names a member that
   * differs.
   */
  async converged(options?: { timeoutMs?: number; signal?: AbortSignal }): Promise<void> {
    const { timeoutMs = CONVERGED_TIMEOUT_MS, signal } = checkWait(options, 'converged')
    const until = performance.now() + timeoutMs
    const flushed = new Set<WriteBuffer>()
    for (;;) {
      throwIfAborted(signal)
      const differs = this.#flushWriteBuffers(flushed) ?? this.#describeDifference()
      if (differs === undefined) {
        for (const buffer of flushed) buffer.dropCache()
        for (const cluster of this.running) internalsOf(cluster).refreshMembers?.()
        return
      }
      if (performance.now() >= until) {
        throw new HearsayError('ERR_HEARSAY_TIMEOUT', `not converged after ${timeoutMs} ms: ${differs}`)
      }
      await sleep(POLL_INTERVAL_MS)
    }
  }

  /** Stops a member without notifying the others, as in a crash. */
  async kill(index: number): Promise<void> {
    const cluster = this.#memberAt(index)
    this.#stopped.add(index)
    await cluster.stop()
  }

  /** Stops all members. Idempotent. */
  async stopAll(): Promise<void> {
    for (const index of this.clusters.keys()) this.#stopped.add(index)
    await Promise.all(this.clusters.map((cluster) => cluster.stop()))
  }

  /** Calls `stopAll`, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.stopAll()
  }

  #memberAt(index: number): Cluster<S> {
    const cluster = this.clusters[index]
    if (cluster !== undefined) return cluster
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', `no member has the index ${show(index)}`)
  }

  /** Injects a fault into each of `members` that is still running. */
  #injectIntoRunning(members: readonly Cluster<S>[], fault: (native: NativeCluster) => void): void {
    for (const member of members) {
      try {
        if (isRunning(member)) injectFault(member, fault)
      } catch (error) {
        // The member is stopping, so the fault is irrelevant.
        if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
      }
    }
  }

  /**
   * Writes the running members' buffered counter additions to the state, and returns a description of any
   * failure. Buffers in `flushed` are skipped, because new writes at every poll could keep the replicas from
   * converging.
   */
  #flushWriteBuffers(flushed: Set<WriteBuffer>): string | undefined {
    for (const cluster of this.running) {
      try {
        for (const buffer of writeBuffersOf(cluster)) {
          if (!flushed.has(buffer)) buffer.flush()
          flushed.add(buffer)
        }
      } catch (error) {
        return `${cluster.self.name} cannot write its additions to counters: ${messageOf(error)}`
      }
    }
    return undefined
  }

  #describeDifference(): string | undefined {
    for (const side of sidesOf(this.running)) {
      const differs = this.#describeDifferenceAmong([...side])
      if (differs !== undefined) return differs
    }
    return undefined
  }

  #describeDifferenceAmong(running: readonly Cluster<S>[]): string | undefined {
    const expected = running.map((cluster) => cluster.self.name).sort()
    for (const cluster of running) {
      const members = cluster.members()
      const { name } = cluster.self
      const names = members.map((member) => member.name)
      const missing = expected.filter((other) => !names.includes(other))
      if (missing.length > 0) return `${name} does not see ${missing.join(', ')}`
      const extra = names.filter((other) => !expected.includes(other))
      if (extra.length > 0) return `${name} still sees ${extra.join(', ')}`
      const suspects = members.filter((member) => member.liveness === 'suspect').map((member) => member.name)
      if (suspects.length > 0) return `${name} suspects ${suspects.join(', ')}`
    }
    const first = running[0]
    if (first === undefined) return undefined
    const root = first.root()
    const others = running.filter((cluster) => cluster.root() !== root).map((cluster) => cluster.self.name)
    if (others.length === 0) return undefined
    return `the root of ${others.join(', ')} differs from that of ${first.self.name}`
  }
}

/**
 * Starts `count` members in this process on loopback, and resolves when all know each other. It also waits up
 * to 10 s for their initial state transfers.
 *
 * They are named `m0`, `m1` and so on, and use the `local` profile by default. Stop them with `stopAll` or
 * `await using`.
 *
 * @example
 * ```ts
 * import { createTestCluster } from 'hearsay/testing'
 *
 * await using members = await createTestCluster(3)
 * members.partition([0], [1, 2])
 * members.clusters[0]?.state.set('written', 'during the partition')
 * members.heal()
 * await members.converged()
 * ```
 */
export async function createTestCluster<S extends SchemaShape = NoSchema>(
  count: number,
  options?: TestOptions,
): Promise<TestCluster<S>> {
  argument(integer(1, MEMBERS_MAX), count, 'count')
  const test = new TestCluster<S>(options)
  try {
    await test.begin(count)
  } catch (error) {
    await test.stopAll()
    throw error
  }
  return test
}
