import { withoutQuotas } from '../../addon/natives.ts'
import { readMember, readMembers } from '../../addon/packed.ts'
import { beginWait, endWait } from '../../common/alive.ts'
import { integer, object } from '../../common/check.ts'
import { attempt, callAddon, throwIfAborted } from '../../common/errors.ts'
import { isLive } from '../../common/member.ts'
import { either, isAnything, isString, listOf, oneOf, recordOf } from '../../common/shapes.ts'
import { after, performance, sleep } from '../../common/timers.ts'
import { TTL_MAX_MS } from '../../common/ttl.ts'
import { signal, timeoutMs } from '../../common/wait.ts'
import type { PeerView } from '../../members/peer-view.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Messaging } from '../../messages/messaging.ts'
import type { NativeCluster } from '../../native.ts'
import type { State } from '../../state/state.ts'
import { checkKey, type Locks } from '../lock.ts'
import { type PeerRoutes, ROUTED_TOPIC } from '../peer-routes/index.ts'
import type { ClusterRing } from '../ring/index.ts'
import { listVoters } from '../voters.ts'
import { ClaimBatcher } from './batch.ts'
import { type ClaimRequest, Claims, type ClaimsHost, type Verdict } from './claims.ts'
import { ClaimLocks } from './locks.ts'
import type { ClaimOptions } from './options.ts'
import { ClaimPermits } from './permits.ts'
import { QuorumClaim, type QuorumHost } from './quorum.ts'
import { ClaimRequests } from './requests.ts'
import { ClaimVoters } from './voters.ts'

const claimOptions = object({
  ttlMs: integer(1, TTL_MAX_MS),
  minMembers: integer(1, 65_535),
  timeoutMs,
  signal,
})

/** Defaults of `ttlMs` and `timeoutMs`. */
const DEFAULT_TTL_MS = 3_600_000
const DEFAULT_TIMEOUT_MS = 30_000
/**
 * How long the list of live members is cached. The cache expires by time and not on member events, because
 * after a blocked event loop those events arrive only after other work has run.
 */
const MEMBER_LIST_TTL_MS = 250

/** The parts of a cluster that claims need. */
export interface ClaimParts extends Pick<ClaimsHost, 'name' | 'roundTrips' | 'fallbacks' | 'limitReached'> {
  view: PeerView
  routes: PeerRoutes
  locks: Locks
  /** Called when `jobs-stopped` begins or is resolved. */
  healthChanged(): void
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Creates a consistent-hash ring of all live members. */
  ring(): ClusterRing
  /** Holds the granted claims in its state, and carries the requests about claims. */
  namespace: Pick<Messaging, 'request' | 'respond' | 'subscribe'> & { name: string; state: State }
  /** Resolves when this member has joined and received the state. */
  ready(timeoutMs: number, signal: AbortSignal | undefined): Promise<void>
}

/** Implements `claim` for one cluster and its namespaces. */
export class Claiming {
  /** @internal The locks of the claims that need a quorum. */
  readonly locks: ClaimLocks
  readonly #parts: ClaimParts
  readonly #host: QuorumHost
  readonly #inbound: Inbound
  readonly #batcher: ClaimBatcher
  readonly #claims: Claims

  constructor(parts: ClaimParts) {
    this.#parts = parts
    this.#inbound = new Inbound(parts.namespace)
    const requests = new ClaimRequests(parts.routes, this.#inbound)
    this.#batcher = new ClaimBatcher((member, request, timeoutMs) =>
      requests.send(member, request, listOf(isVerdict), { timeoutMs }),
    )
    this.locks = new ClaimLocks(parts.locks, parts.name, parts.healthChanged)
    const host = createClaimsHost(parts, this.#inbound, requests, this.#batcher)
    this.#host = {
      ...host,
      lockPermits: new ClaimPermits(host.later),
      lock: (key, wait) => this.locks.acquire(key, wait),
      lockDelayed: () => this.locks.check(),
      lockVoters: () => callAddon(parts.native(), listVoters),
      isReportedBlocked: (member) => parts.view.reports().has(member),
    }
    this.#claims = new Claims(this.#host)
  }

  /** Answers the requests of other members about claims. */
  serve(): void {
    callAddon(this.#parts.native(), (native) => native.shortenTombstones(this.#parts.namespace.name))
    const answer = (request: unknown): Promise<Verdict> | Verdict =>
      this.#inbound.accepts(request, isClaimRequest) ? this.#claims.answer(request) : 'later'
    this.#parts.routes.serve()
    this.#inbound.respond(ROUTED_TOPIC, isAnything, (request) =>
      Array.isArray(request) ? Promise.all(request.map(answer)) : answer(request),
    )
  }

  /**
   * Aborts this member's `claim` calls before it leaves. Granted claims that are not in the shared state yet
   * are passed to other members, so that their keys stay reserved.
   */
  leave(): void {
    this.#claims.leave()
    this.#batcher.flush()
  }

  /** Whether this member's replica has a claim of the key. Throws `ERR_HEARSAY_STOPPED`. */
  isClaimed(space: string, key: string): boolean {
    return this.#parts.namespace.state.has(`${space}\0${key}`)
  }

  /** See `Cluster.claim`; `space` is the name of a namespace, or empty. */
  async claim(space: string, key: string, options?: ClaimOptions): Promise<boolean> {
    const checked = claimOptions(options ?? {}, 'claim')
    const { ttlMs = DEFAULT_TTL_MS, minMembers, timeoutMs = DEFAULT_TIMEOUT_MS, signal } = checked
    checkKey(key, 'claim')
    throwIfAborted(signal)
    beginWait()
    try {
      const began = performance.now()
      await this.#parts.ready(timeoutMs, signal)
      const fullKey = `${space}\0${key}`
      const call = { ttlMs, timeoutMs: Math.max(1, timeoutMs - (performance.now() - began)), signal }
      if (minMembers !== undefined) return await this.#claims.claim(fullKey, { ...call, minMembers })
      return await new QuorumClaim(this.#host, this.#claims, fullKey, call).decide()
    } finally {
      endWait()
    }
  }
}

/** Gives {@link Claims} access to the cluster. */
function createClaimsHost(
  parts: ClaimParts,
  inbound: Inbound,
  requests: ClaimRequests,
  batcher: ClaimBatcher,
): ClaimsHost {
  const { name, namespace, roundTrips, fallbacks, limitReached, view } = parts
  const { probes } = view
  let ring: ClusterRing | undefined
  /** The cached live members, oldest first. */
  let known: { names: readonly string[]; ids: ReadonlySet<string>; at: number } | undefined
  /** When a new member first appeared in that list. */
  let joinedAt = Number.NEGATIVE_INFINITY
  const liveNames = (): readonly string[] => {
    const at = performance.now()
    if (known === undefined || at - known.at >= MEMBER_LIST_TTL_MS) {
      const members = readMembers(parts.native().members()).filter(isLive)
      members.sort((a, b) => a.generation - b.generation || (a.name < b.name ? -1 : 1))
      if (members.some(({ id }) => !known?.ids.has(id))) joinedAt = at
      known = { names: members.map(({ name }) => name), ids: new Set(members.map(({ id }) => id)), at }
      ring?.update(members)
    }
    return known.names
  }
  const later = (ms: number, act: () => void): (() => void) => after(ms, () => attempt(act)).unref().cancel
  const owners = (key: string, count: number): string[] => {
    ring ??= parts.ring()
    liveNames()
    return ring.owners(key, count)
  }
  const sinceJoinMs = (): number => performance.now() - joinedAt
  const voters = new ClaimVoters({ owners, byAge: liveNames, sinceJoinMs }, view)
  const isLiveNow = (name: string): boolean => {
    const member = readMember(parts.native().member(name))
    return isLive(member)
  }
  return {
    name,
    roundTrips,
    fallbacks,
    limitReached,
    now: () => performance.now(),
    wait: sleep,
    later,
    hasMet: () => callAddon(parts.native(), (native) => native.hasMet()),
    // Membership can change between the two reads, but this member always counts.
    size: () => Math.max(1, parts.native().liveCount() - probes.names().filter(isLiveNow).length),
    owners: (key, count) => voters.owners(key, count),
    agrees: (key, chosen) => voters.agrees(key, chosen),
    oldest: () => voters.oldest(),
    fate(name) {
      const member = readMember(parts.native().member(name))
      if (isLive(member)) return probes.has(name) ? 'dead' : undefined
      return member?.liveness === 'left' ? 'left' : 'dead'
    },
    request(member, request, timeoutMs, signal) {
      if (request.ask !== 'claim') return probes.until(member, batcher.request(member, request, timeoutMs))
      // Send a `claim` request on its own. Its answer waits for other members' votes, and would delay a whole
      // batch.
      const answer = requests.send(member, request, isVerdict, { timeoutMs, signal })
      return probes.until(member, answer)
    },
    silent: () => new Set([...probes.names(), ...view.reports().keys()]).size,
    doubt: (member) => probes.start(member),
    read(key) {
      const held = inbound.get(key, isAnything)
      // A record of an unknown shape still means that the key is taken.
      return held === undefined || inbound.accepts(held, isString) ? held : ''
    },
    write(key, id, ttlMs, isBackup) {
      const write = (): void => void namespace.state.set(key, id, { ttlMs })
      if (isBackup) withoutQuotas(parts.native(), write)
      else write()
    },
    replicated: (key, timeoutMs) =>
      namespace.state.spread(key, { timeoutMs }).then(
        () => true,
        () => false,
      ),
  }
}

const isVerdict = either(
  oneOf('yes', 'no', 'later'),
  recordOf<Exclude<Verdict, string>>({ code: isString, message: isString }),
)

/** Whether the payload of a request has the form of a {@link ClaimRequest}. */
function isClaimRequest(value: unknown): value is ClaimRequest {
  if (typeof value !== 'object' || value === null) return false
  const { ask, key, id, ttlMs, ageMs, members, withinMs, owners } = value as Record<string, unknown>
  if (typeof key !== 'string' || typeof id !== 'string') return false
  if (ask === 'release' || ask === 'forget' || ask === 'wants') return true
  if (ask === 'agree') return Array.isArray(owners)
  if (!Number.isSafeInteger(ttlMs)) return false
  if (ask === 'grant' || ask === 'keep') return ageMs === undefined || Number.isSafeInteger(ageMs)
  return ask === 'claim' && Number.isSafeInteger(members) && Number.isSafeInteger(withinMs)
}
