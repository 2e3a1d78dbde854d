import type { NativeEvent } from '../../addon/packed.ts'
import {
  above,
  argument,
  boolean,
  integer,
  object,
  rejectOptions,
  show,
  string,
  text,
  warnOnce,
  wrong,
  wrongArgument,
} from '../../common/check.ts'
import { bindListeners } from '../../common/context.ts'
import { Emitter } from '../../common/emitter.ts'
import { attempt, callAddon, fromNative } from '../../common/errors.ts'
import { filterTags, type Member } from '../../common/member.ts'
import { TAGS_IN_FILTER_HINT } from '../../members/filter.ts'
import { binding, type NativeRing, type RingEntry } from '../../native.ts'
import { assignKeys, readKeys } from './assign.ts'
import type { HashRingOptions, RingChange, RingMember, RingOptions } from './options.ts'
import { type SelectMembers, selectForApplication } from './select.ts'
import { RingLookup } from './table.ts'

/** `owners` looks up at most this many nodes in TypeScript. For more, a call into the addon is faster. */
const JS_LOOKUP_OWNERS_MAX = 16

const ASSIGN_OPTIONS_HINT = 'remove them, and set filters and weights when you create the ring'

const ringShape = { virtualNodes: integer(1, 65_536), zoneAware: boolean }
const hashRingOptions = object(ringShape)
const clusterRingOptions = object(
  { ...ringShape, filter: object({ tags: filterTags }), weightTag: text },
  TAGS_IN_FILTER_HINT,
)

const ringMember = object({
  name: text,
  weight: above(0),
  zone: (value, path) => (value === null ? null : text(value, path)),
})

/** Drops the fields of a cluster's `Member` that a ring does not use. In other nodes, unknown fields are typos. */
function withoutMemberFields(node: unknown): unknown {
  if (typeof node !== 'object' || node === null || !('liveness' in node)) return node
  const { name, weight, zone } = node as Member & RingMember
  return { name, weight, zone: zone || null }
}

/** Validates one node of a `HashRing`. */
function toRingEntry(member: unknown, path: string): RingEntry {
  const { name, weight = 1, zone } = ringMember(withoutMemberFields(member), path)
  if (name === undefined) throw wrong(`${path}.name`, 'a string that is not empty', undefined)
  return { name, weight, ...(zone ? { zone } : {}) }
}

/** The lookup methods of a consistent-hash ring. */
class Ring {
  readonly #native: NativeRing
  readonly #zoneAware: boolean
  /** The weight of each node, by its name as the addon reports it: with lone surrogates replaced. */
  readonly #weights = new Map<string, number>()
  /** A copy of the ring's points. A change discards it, and the next lookup fetches it again. */
  #lookup: RingLookup | undefined
  #version: string

  /** @internal */
  constructor({ virtualNodes = 100, zoneAware = false }: HashRingOptions) {
    this.#native = callAddon(binding(), (addon) => addon.NativeRing.create(virtualNodes, zoneAware))
    this.#zoneAware = zoneAware
    this.#version = this.#native.version()
  }

  /** An opaque string that is equal for rings with the same nodes and options. */
  get version(): string {
    return this.#version
  }

  /**
   * @internal Adds or updates the nodes in `added`, and removes those in `removed`. Returns whether the ring
   * changed.
   */
  change(added: RingEntry[], removed: string[]): boolean {
    const changed = callAddon(this.#native, (ring) => ring.change(added, removed))
    if (changed) {
      for (const name of removed) this.#weights.delete(name.toWellFormed())
      for (const { name, weight } of added) this.#weights.set(name.toWellFormed(), weight)
      this.#lookup = undefined
      this.#version = this.#native.version()
    }
    return changed
  }

  /** Returns the name of the node that owns a key, or `undefined` if the ring is empty. */
  owner(key: string): string | undefined {
    if (typeof key !== 'string') throw wrongArgument('key', 'a string', key)
    return this.#currentLookup().owner(key)
  }

  /**
   * Returns up to `n` distinct nodes for a key, starting with its owner. With `zoneAware`, every zone is used
   * before one repeats.
   */
  owners(key: string, n: number): string[] {
    if (typeof key !== 'string') throw wrongArgument('key', 'a string', key)
    if (!Number.isInteger(n) || n < 0 || n > 0xffff_ffff) throw wrongArgument('n', 'an integer >= 0', n)
    if (this.#zoneAware || n > JS_LOOKUP_OWNERS_MAX) return this.#native.owners(key.toWellFormed(), n)
    return this.#currentLookup().owners(key, n)
  }

  /**
   * Divides a list of keys evenly, and returns a map from each key to the name of its node.
   *
   * Each node gets its share by weight, rounded up or down. The result depends only on the ring and the set
   * of keys, and can differ from `owner`. A change of either can also move keys between other nodes. The map
   * is not sorted, and is empty if the ring is empty.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` unless `keys` is an iterable of at most 2,000,000 strings, including
   * duplicates. A single string is rejected.
   * @example
   * ```ts
   * import { HashRing } from 'hearsay'
   *
   * const ring = new HashRing([{ name: 'a' }, { name: 'b', weight: 2 }])
   * const assigned = ring.assign(['p0', 'p1', 'p2']) // one key for a, and two for b
   * ```
   */
  assign(keys: Iterable<string>): Map<string, string>
  assign(keys: Iterable<string>, options?: unknown): Map<string, string> {
    rejectOptions('assign', options, ASSIGN_OPTIONS_HINT)
    // Read the keys first, because an iterator can change the ring.
    const list = readKeys(keys)
    return assignKeys(list, this.#currentLookup(), this.#weights)
  }

  /** @internal Each node's share of the hash space, from 0 to 1, sorted by name. */
  shares(): [name: string, share: number][] {
    return this.#currentLookup().shares()
  }

  #currentLookup(): RingLookup {
    this.#lookup ??= new RingLookup(this.#native.table())
    return this.#lookup
  }
}

/**
 * A standalone consistent-hash ring (Karger et al. 1997).
 *
 * Adding or removing a node changes the `owner` of only that node's keys. Rings with the same nodes and options
 * agree on every machine, regardless of the order of changes.
 *
 * @example
 * ```ts
 * import { HashRing } from 'hearsay'
 *
 * const ring = new HashRing([{ name: 'a' }, { name: 'b', weight: 2 }])
 * const owner = ring.owner('user:42')
 * ```
 */
export class HashRing extends Ring {
  readonly #names = new Set<string>()

  /**
   * Creates a ring with these nodes, which can be the result of `cluster.members()`.
   *
   * @throws `ERR_HEARSAY_OPTION` for an invalid option or node.
   */
  constructor(members: Iterable<RingMember> = [], options?: HashRingOptions) {
    super(hashRingOptions(options ?? {}, ''))
    if (typeof members?.[Symbol.iterator] !== 'function') throw wrongArgument('members', 'a list', members)
    const entries = Array.from(members, (member, i) => toRingEntry(member, `members[${i}]`))
    this.change(entries, [])
    for (const { name } of entries) this.#names.add(name)
  }

  /**
   * Adds a node or updates its weight and zone, and returns whether anything changed.
   *
   * @throws `ERR_HEARSAY_OPTION` for an invalid node.
   */
  add(member: RingMember): boolean {
    const entry = toRingEntry(member, 'member')
    const changed = this.change([entry], [])
    this.#names.add(entry.name)
    return changed
  }

  /** Removes a node, and returns whether it existed. */
  remove(name: string): boolean {
    argument(string, name, 'name')
    this.#names.delete(name)
    return this.change([], [name])
  }

  /** Returns whether the ring has this node. */
  has(name: string): boolean {
    return this.#names.has(name)
  }

  /** The number of nodes. */
  get size(): number {
    return this.#names.size
  }
}

/** The events of a {@link ClusterRing}. */
export interface ClusterRingEvents {
  /**
   * Members, weights or zones have changed, so keys may have new owners. A restarted member is removed in one
   * event, and added in the next.
   */
  change: [change: RingChange]
}

/**
 * A consistent-hash ring of the live members that match a filter, created by `cluster.ring`.
 *
 * Members with the same member list and options have the same ring. A suspect member keeps its keys. The ring
 * stops changing after `close` or when this member stops.
 */
export class ClusterRing extends Emitter<ClusterRingEvents> {
  readonly #ring: Ring
  readonly #onClose: (ring: ClusterRing) => void
  readonly #options: RingOptions
  readonly #select: SelectMembers
  #entries = new Map<string, RingEntry & { id: string }>()
  /** The entries at the last `change` event. */
  #reported = this.#entries

  /** @internal Use `cluster.ring()`. `closed` is called when the user has closed the ring. */
  constructor(
    members: readonly Member[],
    closed: (ring: ClusterRing) => void,
    options: RingOptions | undefined,
    select: SelectMembers,
  ) {
    super()
    this.#onClose = closed
    this.#options = clusterRingOptions(options ?? {}, 'ring')
    this.#select = select
    this.#ring = new Ring(this.#options)
    this.update(members)
    this.#reported = this.#entries
  }

  /** Returns the name of the member that owns a key, or `undefined` if no member matches the filter. */
  owner(key: string): string | undefined {
    return this.#ring.owner(key)
  }

  /**
   * Returns up to `n` distinct members for a key, starting with its owner. With `zoneAware`, every zone is
   * used before one repeats.
   */
  owners(key: string, n: number): string[] {
    return this.#ring.owners(key, n)
  }

  /**
   * Divides a list of keys evenly, and returns a map from each key to the name of its member.
   *
   * Each member gets its share by weight, rounded up or down. The result depends only on the ring and the set
   * of keys, and can differ from `owner`. A change of either can also move keys between other members. The map
   * is not sorted, and is empty if no member matches the filter.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` unless `keys` is an iterable of at most 2,000,000 strings, including
   * duplicates. A single string is rejected.
   * @example
   * ```ts
   * const partitions = Array.from({ length: 64 }, (_, i) => `partition:${i}`)
   * const assigned = cluster.ring().assign(partitions)
   * const mine = partitions.filter((key) => assigned.get(key) === cluster.self.name)
   * ```
   */
  assign(keys: Iterable<string>): Map<string, string>
  assign(keys: Iterable<string>, options?: unknown): Map<string, string> {
    rejectOptions('assign', options, ASSIGN_OPTIONS_HINT)
    return this.#ring.assign(keys)
  }

  /** Number of members on the ring. */
  get size(): number {
    return this.#entries.size
  }

  /** An opaque string that is equal on members with the same member list and options. */
  get version(): string {
    return this.#ring.version
  }

  /** Stops following membership changes. Idempotent. */
  close(): void {
    this.#onClose(this)
  }

  /** Calls `close`, for `using`. */
  [Symbol.dispose](): void {
    this.close()
  }

  /** @internal Each member's share of the hash space, from 0 to 1, sorted by name. */
  shares(): [name: string, share: number][] {
    return this.#ring.shares()
  }

  /** @internal Rebuilds the ring for these members. */
  update(members: readonly Member[]): void {
    const selected = this.#select(members, this.#options)
    const entries = selected.map((member) => ({ ...this.#ringEntryOf(member), id: member.id }))
    const wanted = new Map(entries.map((entry) => [entry.name, entry]))
    const removed = missingFrom(wanted, this.#entries)
    const changed = entries.filter(({ name, id, weight, zone }) => {
      const known = this.#entries.get(name)
      return known?.id !== id || known.weight !== weight || known.zone !== zone
    })
    if (changed.length + removed.length === 0) return
    this.#ring.change(changed, removed)
    this.#entries = wanted
  }

  /** @internal Whether listeners know this member's name as that of an earlier process. */
  hasRestarted({ name, id }: Member): boolean {
    return (this.#reported.get(name)?.id ?? id) !== id
  }

  /** @internal Returns what has changed since the last call, if anything. */
  takeChange(): RingChange | undefined {
    const [before, after] = [this.#reported, this.#entries]
    if (before === after) return undefined
    this.#reported = after
    return { added: missingFrom(before, after), removed: missingFrom(after, before), version: this.version }
  }

  /**
   * Builds a member's ring entry. The zone is included only for a zone-aware ring, so that zone changes do
   * not affect other rings.
   */
  #ringEntryOf({ name, tags, zone }: Member): RingEntry {
    const { weightTag, zoneAware } = this.#options
    return {
      name,
      weight: weightTag === undefined ? 1 : parseWeight(name, tags, weightTag),
      ...(zoneAware && zone !== null ? { zone } : {}),
    }
  }
}

bindListeners(ClusterRing.prototype, ['change'])

/** Reads a member's weight from a tag. An invalid weight counts as 1, because all members must build one ring. */
function parseWeight(name: string, tags: Member['tags'], weightTag: string): number {
  const tag = Object.hasOwn(tags, weightTag) ? tags[weightTag] : undefined
  if (tag === undefined || tag.trim() === '') return 1
  const weight = Number(tag)
  if (weight > 0 && weight <= 1_000) return weight
  warnOnce(`ring weight ${weightTag}`, () => {
    const found = `the tag ${show(weightTag)} of member ${show(name)} is ${show(tag)}, so its weight on the ring is 1`
    return `${found}. A weight must be above 0 and at most 1,000. To keep a member off the ring, use the option filter.`
  })
  return 1
}

/** The keys of `other` that `map` lacks. */
function missingFrom(map: ReadonlyMap<string, unknown>, other: ReadonlyMap<string, unknown>): string[] {
  return [...other.keys()].filter((name) => !map.has(name))
}

/**
 * Events after which the rings are rebuilt, because the live members or their tags have changed. `lagged` is
 * included because it means that such events may have been lost.
 */
const VIEW_EVENTS: ReadonlySet<NativeEvent['type']> = new Set([
  'memberJoined',
  'memberDied',
  'memberLeft',
  'memberUpdated',
  'memberRevived',
  'lagged',
])

/** The rings of one cluster. */
export class Rings {
  readonly #members: () => readonly Member[]
  readonly #onError: (error: Error) => void
  readonly #rings = new Set<ClusterRing>()

  constructor(cluster: { readonly self: Member; members(): Member[] }, failed: (error: Error) => void) {
    this.#members = () => {
      // This member gets a new ID when it rejoins, which its own rings must not take for a restart.
      const { name } = cluster.self
      return cluster.members().map((member) => (member.name === name ? { ...member, id: '' } : member))
    }
    this.#onError = failed
  }

  /** Creates a ring that follows the membership. */
  open(options?: RingOptions): ClusterRing {
    return this.#open(options, selectForApplication)
  }

  /** Creates a ring of all live members, for claims and rate limits. Every release must compute the same owners. */
  openUnfiltered(): ClusterRing {
    return this.#open(undefined, (members) => members)
  }

  #open(options: RingOptions | undefined, select: SelectMembers): ClusterRing {
    const ring = new ClusterRing(this.#members(), (closed) => this.#rings.delete(closed), options, select)
    this.#rings.add(ring)
    return ring
  }

  /** Rebuilds all rings after a local call has changed the membership. `change` follows with the addon's event. */
  refresh(): void {
    this.#forEachRing((ring, members) => ring.update(members))
  }

  /**
   * Rebuilds all rings if these events affect the membership, then emits `change`. Errors that listeners
   * throw are added to `thrown`.
   */
  follow(events: readonly NativeEvent[], thrown: unknown[]): void {
    if (this.#rings.size === 0 || !events.some(({ type }) => VIEW_EVENTS.has(type))) return
    const changes: [ClusterRing, RingChange][] = []
    let hasRestarts = false
    this.#forEachRing((ring, members) => {
      // A restarted member has lost its memory, so listeners first see the ring without it.
      const others = members.filter((member) => !ring.hasRestarted(member))
      ring.update(others)
      hasRestarts ||= others.length < members.length
      const change = ring.takeChange()
      if (change !== undefined) changes.push([ring, change])
    })
    for (const [ring, change] of changes) {
      if (!this.#rings.has(ring)) continue
      try {
        ring.emit('change', change)
      } catch (error) {
        thrown.push(error)
      }
    }
    if (hasRestarts) this.follow(events, thrown)
  }

  #forEachRing(visit: (ring: ClusterRing, members: readonly Member[]) => void): void {
    if (this.#rings.size === 0) return
    const members = attempt(this.#members)
    // The member has stopped, so the rings keep their last state.
    if (members === undefined) return
    for (const ring of this.#rings) {
      try {
        visit(ring, members)
      } catch (error) {
        this.#onError(fromNative(error))
      }
    }
  }

  /** Stops updating all rings. Called when the member stops. */
  end(): void {
    this.#rings.clear()
  }
}
