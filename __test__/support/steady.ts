// Steady members outwait a busy machine. The library's fallbacks are meant for peers that are stuck, but a starved
// test process triggers them too, and the test then sees a weaker result.
import { createRequire } from 'node:module'
import { nativeOf } from '../../ts/addon/natives.ts'
import { DEFAULT_TIMEOUT_MS } from '../../ts/addon/pending.ts'
import { Clock } from '../../ts/common/clock.ts'
import type { NoSchema, SchemaShape } from '../../ts/common/schema.ts'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { internalsOf, roundTripsOf } from '../../ts/internals.ts'
import type { BlockedLoops } from '../../ts/native.ts'
import { EXTENDS_LEASES } from '../../ts/options/check.ts'
import { TestCluster, type TestOptions } from '../../ts/testing.ts'

/** Options for a call that must not time out. */
export const PATIENT = { timeoutMs: 60_000 } as const

/** For a timeout that the test lets expire, but only after something else has happened within it. */
export const OUTLASTS_STALL_MS = 6_000

/** Locks and atomic updates outlast a stall of about 10 s, and a failover can take 47 s. All voters need it. */
export const LONG_LEASES: ClusterOptions = { [EXTENDS_LEASES]: true } as object

/**
 * Gives {@link LONG_LEASES} to every member of this test file, including those of its child processes. Call it
 * before the addon is loaded.
 */
export function extendLeases(): void {
  const require = createRequire(import.meta.url)
  const leasesPreload = require.resolve('./extend-leases.cjs')
  require(leasesPreload)
  process.env.NODE_OPTIONS = `${process.env.NODE_OPTIONS ?? ''} --require=${JSON.stringify(leasesPreload)}`
}

/** The profile's failure detector, for a steady cluster in which a member must be declared dead. */
export const DEFAULT_DETECTION: ClusterOptions = { failureDetector: {} }

const STEADY_OPTIONS: ClusterOptions = {
  ...LONG_LEASES,
  // A silent member is suspected after 30 s, and declared dead 30 s later.
  failureDetector: { minStdDevMs: 5_000, patienceMs: 30_000 },
  joinTimeoutMs: PATIENT.timeoutMs,
}

/** Added to each timeout of a feature, such as the 250 ms for which a hit waits for its owner. */
const EXTRA_TIMEOUT_MS = 30_000

/** The position of the timeout in each call of the addon whose default is `DEFAULT_TIMEOUT_MS`. */
const TIMEOUT_POSITIONS = { request: 3, send: 3, query: 3, published: 1, flush: 1 } as const

const NO_BLOCKS: BlockedLoops = { peers: [], episode: 0, forMs: 0, isResumeKnown: true }

/** A cache reads its clock every 250 ms, so a longer gap is a stall. */
const READING_GAP_MAX_MS = 300

/** A clock that stops during a stall, so that a cache does not clear itself afterwards. */
class SteadyClock extends Clock {
  #stalledMs = 0
  #last = this.#read()

  override now(): number {
    const reading = this.#read()
    // A test may have stopped or advanced the library's clock, so only a gap on both clocks is a stall.
    const gapMs = Math.min(reading.libraryMs - this.#last.libraryMs, reading.realMs - this.#last.realMs)
    this.#stalledMs += Math.max(0, gapMs - READING_GAP_MAX_MS)
    this.#last = reading
    return reading.libraryMs - this.#stalledMs
  }

  #read(): { libraryMs: number; realMs: number } {
    return { libraryMs: super.now(), realMs: process.uptime() * 1_000 }
  }
}

function extendDefaultCallTimeouts(member: object): void {
  const native = nativeOf(member)
  for (const [method, position] of Object.entries(TIMEOUT_POSITIONS)) {
    const call = Reflect.get(native, method)
    Reflect.set(native, method, (...args: unknown[]) => {
      if (args[position] === DEFAULT_TIMEOUT_MS) args[position] = PATIENT.timeoutMs
      return Reflect.apply(call, native, args)
    })
  }
}

/**
 * Keeps a member from giving up because its process is slow. Call it before the member opens a feature.
 *
 * - Its features wait `EXTRA_TIMEOUT_MS` longer for a peer, and its calls a minute instead of 5 s.
 * - It ignores reports of blocked event loops.
 * - Its caches keep their values after a pause.
 *
 * Its options, its leases, and any other timeout that the test passes stay as they are.
 */
export function makeSteady<C extends object>(member: C): C {
  const roundTrips = roundTripsOf(member)
  roundTrips.timeoutMs = (lanMs, exchange) => roundTrips.delayMs(lanMs, exchange) + EXTRA_TIMEOUT_MS
  extendDefaultCallTimeouts(member)
  nativeOf(member).blockedLoops = () => NO_BLOCKS
  internalsOf(member).cacheClock = new SteadyClock()
  return member
}

/** Gives the features of a steady member their usual timeouts again, for a step in which one must expire. */
export function restoreTimeouts(member: object): void {
  Reflect.deleteProperty(roundTripsOf(member), 'timeoutMs')
}

/** Starts a steady member with a patient failure detector and long leases. Resolves when it has joined its seeds. */
export async function startSteadyMember<S extends SchemaShape = NoSchema>(
  options?: ClusterOptions,
): Promise<Cluster<S>> {
  return makeSteady(await Cluster.start<S>({ ...STEADY_OPTIONS, ...options }))
}

class SteadyCluster<S extends SchemaShape> extends TestCluster<S> {
  override async add(options?: ClusterOptions): Promise<Cluster<S>> {
    return makeSteady(await super.add(options))
  }

  override async restart(index: number, options?: ClusterOptions): Promise<Cluster<S>> {
    return makeSteady(await super.restart(index, options))
  }

  override converged(options?: Parameters<TestCluster['converged']>[0]): Promise<void> {
    return super.converged({ ...PATIENT, ...options })
  }
}

/** Like `createTestCluster`, with the members of `startSteadyMember`. Its `converged` waits for a minute. */
export async function createSteadyCluster<S extends SchemaShape = NoSchema>(
  count: number,
  options?: TestOptions,
): Promise<TestCluster<S>> {
  const optionsOf = typeof options === 'function' ? options : () => options
  const members = new SteadyCluster<S>((index) => ({ ...STEADY_OPTIONS, ...optionsOf(index) }))
  try {
    await members.begin(count)
  } catch (error) {
    await members.stopAll()
    throw error
  }
  for (const member of members.clusters) makeSteady(member)
  return members
}
