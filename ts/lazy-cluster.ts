import { isDeepStrictEqual } from 'node:util'
import { isRunning } from './addon/natives.ts'
import { Cluster } from './cluster.ts'
import { notPromise, warnOnce } from './common/check.ts'
import { HearsayError } from './common/errors.ts'
import { perProcess } from './common/per-process.ts'
import type { NoSchema, SchemaShape } from './common/schema.ts'
import { isNextBuild, starters } from './first-use.ts'
import { isNoKeys } from './options/check.ts'
import { environmentOptions, nameVariable } from './options/environment.ts'
import type { ClusterOptions } from './options/options.ts'
import { checkStartOptions } from './options/unsafe.ts'

/**
 * A function that resolves with this process's member, and starts it at the first call. Every integration
 * accepts it as its cluster.
 */
export interface LazyCluster<S extends SchemaShape = NoSchema> {
  /**
   * Resolves with the member. After a failed start, the next call tries again.
   *
   * @throws The errors of `Cluster.start`, or `ERR_HEARSAY_STOPPED` during `next build`.
   */
  (): Promise<Cluster<S>>
  /**
   * Leaves the cluster if the member has started. The next use starts a new member.
   *
   * Clients are disconnected, and loops over subscriptions throw. Callbacks, open documents and instrumentation
   * move to the new member. An aedes broker and a NestJS server do not, so close them first.
   */
  leave(): Promise<void>
}

interface MemberStart {
  started: Promise<Cluster>
  /** Undefined for a cluster that the application started itself. */
  options: ClusterOptions | undefined
  /**
   * True for a standalone member that was started because an integration needed one and no cluster was
   * configured. It is replaced as soon as the application configures a member.
   */
  isProvisional: boolean
  cluster?: Cluster
}

interface ProcessMemberSlot {
  /** The options of the latest call of `lazyCluster`. */
  options?: ClusterOptions
  start?: MemberStart | undefined
  /**
   * Settles when the previous member has left. A new member must wait, because it may need the same port and
   * name.
   */
  leaving?: Promise<unknown>
  listeners: ((cluster: Cluster) => void)[]
  followers: Set<(cluster: Cluster) => void>
}

const slot = perProcess<ProcessMemberSlot>('member', () => ({ listeners: [], followers: new Set() }))

/** The options of a member that nothing has configured. */
const STANDALONE: ClusterOptions = {}

/** The options that decide which cluster a member joins. */
const CLUSTER_IDENTITY_OPTIONS = ['bind', 'advertise', 'seeds', 'keys', 'cluster', 'name'] as const

/**
 * @internal The options of this process's member, from `lazyCluster` or the environment; undefined if there
 * are none.
 */
export const configuredOptions = (): ClusterOptions | undefined => slot.options ?? environmentOptions()

/**
 * @internal Throws what a start of this process's member would throw about its options, without starting it. A
 * process without options passes if it `mayConfigureLater`.
 */
export function checkProcessOptions(mayConfigureLater: boolean): void {
  const options = configuredOptions() ?? (mayConfigureLater ? undefined : STANDALONE)
  try {
    if (options !== undefined) checkStartOptions(options)
  } catch (error) {
    throw options === slot.options ? error : nameVariable(error)
  }
}

function announcedMember(): Cluster | undefined {
  const { cluster, isProvisional } = slot.start ?? {}
  return cluster !== undefined && !isProvisional && isRunning(cluster) ? cluster : undefined
}

/**
 * @internal Resolves with this process's member, after waiting for a start that is in progress. Never starts
 * a member, and resolves with undefined if none is running.
 */
export async function currentMember(): Promise<Cluster | undefined> {
  await slot.start?.started.catch(() => {})
  return announcedMember()
}

function notifyStartListeners(): void {
  const cluster = announcedMember()
  if (cluster === undefined) return
  for (const listener of [...slot.listeners.splice(0), ...slot.followers]) listener(cluster)
}

function onEveryMemberStart(listener: (cluster: Cluster) => void): () => void {
  slot.followers.add(listener)
  return () => slot.followers.delete(listener)
}

/**
 * @internal Calls `listener` once, as soon as this process's member is running. Does not start the member.
 */
export function whenMemberStarted(listener: (cluster: Cluster) => void): void {
  const cluster = announcedMember()
  if (cluster === undefined) slot.listeners.push(listener)
  else listener(cluster)
}

function startMember(configured: ClusterOptions | undefined): MemberStart {
  const options = configured ?? STANDALONE
  const isOwn = options === slot.options
  const run = async (): Promise<Cluster> => {
    await slot.leaving
    try {
      start.cluster = (await Cluster.start(options)).unref()
    } catch (error) {
      if (slot.start === start) slot.start = undefined
      throw isOwn ? error : nameVariable(error)
    }
    notifyStartListeners()
    return start.cluster
  }
  const start: MemberStart = { started: run(), options, isProvisional: configured === undefined }
  return start
}

async function leave(): Promise<void> {
  const { start, leaving } = slot
  slot.start = undefined
  const left = start?.started.then(
    (cluster) => cluster.leave(),
    () => {},
  )
  slot.leaving = Promise.allSettled([leaving, left])
  await (left ?? leaving)
}

/**
 * @internal Returns this process's member, and starts it if necessary. Without any configuration it starts a
 * standalone member, which is replaced once the application configures one.
 */
export function processMember(): Promise<Cluster> {
  if (isNextBuild()) {
    const text = `no member starts during next build: render this page at request time, for example with await connection() from next/server`
    return Promise.reject(new HearsayError('ERR_HEARSAY_STOPPED', text))
  }
  if (slot.start?.isProvisional && slot.options !== undefined) leave().catch(() => {})
  try {
    slot.start ??= startMember(configuredOptions())
  } catch (error) {
    return Promise.reject(error)
  }
  return slot.start.started
}

/**
 * @internal Returns this process's member like {@link processMember}, but starts a new one if it has stopped.
 */
export function runningMember(): Promise<Cluster> {
  if (slot.start?.cluster !== undefined && !isRunning(slot.start.cluster)) slot.start = undefined
  return processMember()
}

/**
 * @internal Adopts a cluster that the application has started as this process's member, unless another one is
 * running.
 */
export function adoptMember(cluster: Cluster): void {
  const { start } = slot
  if (start?.cluster === cluster) return
  if (start?.isProvisional) leave().catch(() => {})
  else if (start !== undefined && (start.cluster === undefined || isRunning(start.cluster))) return
  slot.start = { started: Promise.resolve(cluster), options: undefined, isProvisional: false, cluster }
  notifyStartListeners()
}

/** Whether a value of `bind`, `seeds` or `keys` has the effect of its default. */
const isUnset = (value: unknown): boolean =>
  Array.isArray(value)
    ? value.length === 0 || isNoKeys(value)
    : value === undefined || value === '127.0.0.1:0'

/** The options by which a member with `wanted` would be in another cluster than the running one. */
function findConflicts(wanted: ClusterOptions, running: ClusterOptions): string[] {
  const added = (['bind', 'seeds', 'keys'] as const).filter(
    (name) => isUnset(running[name]) && !isUnset(wanted[name]),
  )
  const hasOtherLabel = wanted.cluster !== undefined && wanted.cluster !== (running.cluster ?? '')
  return hasOtherLabel ? [...added, 'cluster'] : added
}

/**
 * Throws if the running member is not in the cluster that `options` describe. Other differences only cause a
 * warning, because each bundle computes its options anew: a random name, resolved seeds, or rotated keys.
 */
function checkAgainstRunningMember(options: ClusterOptions): void {
  const { options: running, isProvisional, cluster } = slot.start ?? {}
  if (running === undefined || isProvisional) return
  const remedy =
    'Configure the member in one place, before its first use, and restart the process after a change'
  const conflicts = findConflicts(options, running)
  if (conflicts.length > 0 && (cluster === undefined || isRunning(cluster))) {
    const text = `this process's member has already started without these options of lazyCluster: ${conflicts.join(', ')}`
    throw new HearsayError('ERR_HEARSAY_OPTION', `${text}. ${remedy}`)
  }
  // Skip options that are functions: each hot reload creates new ones, so they would always differ.
  const differing = CLUSTER_IDENTITY_OPTIONS.filter(
    (name) => typeof options[name] !== 'function' && !isDeepStrictEqual(options[name], running[name]),
  ).join(', ')
  if (differing === '') return
  const text = `lazyCluster ignores its options, because this process's member has already started with other values of: ${differing}. ${remedy}`
  warnOnce(`lazyCluster ${differing}`, () => text)
}

/**
 * Describes this process's member without starting it, for frameworks that load your modules during a build
 * or more than once.
 *
 * All calls in a process share one member, also across bundles and hot reloads. Without `options` it is
 * configured by `HEARSAY_SEEDS` and the other environment variables. It does not keep the process alive, and
 * leaves the cluster when the process exits.
 *
 * While the member starts, each integration queues up to 10,000 calls, and rejects further ones with
 * `ERR_HEARSAY_BUSY`. If the start fails while a subscription waits, it is retried every 5 s.
 *
 * The first bundle that opens a cache supplies its `load`. Namespaces compare codecs by identity, so share
 * your own codecs between bundles through `globalThis`.
 *
 * @throws `ERR_HEARSAY_OPTION` if the member is already running with another `cluster` label, or without the
 * `bind`, `seeds` or `keys` of `options`.
 * @example
 * ```ts
 * import { lazyCluster } from 'hearsay'
 *
 * const keys = (process.env.HEARSAY_KEYS ?? '').split(',')
 * const cluster = lazyCluster({ bind: '0.0.0.0:7946', seeds: ['web.internal:7946'], keys })
 *
 * async function isBeta() {
 *   return (await cluster()).state.get('flags/beta') === true
 * }
 * ```
 */
export function lazyCluster<S extends SchemaShape = NoSchema>(options?: ClusterOptions): LazyCluster<S> {
  if (options !== undefined) {
    checkAgainstRunningMember(notPromise(options))
    slot.options = options
  }
  const start = (): Promise<Cluster> => {
    const started = processMember()
    if (slot.start?.isProvisional) {
      // The application may keep a reference to this member, so a later configuration must not replace it.
      slot.start.isProvisional = false
      notifyStartListeners()
    }
    return started
  }
  const lazy = Object.assign(start, { leave })
  starters.set(lazy, { start, whenStarted: whenMemberStarted, follow: onEveryMemberStart })
  return lazy as unknown as LazyCluster<S>
}
