import { EventEmitter } from 'node:events'
import type { NativeEvent } from '../addon/packed.js'
import {
  above,
  argument,
  boolean,
  integer,
  object,
  string,
  text,
  wrong,
  wrongArgument,
} from '../common/check.js'
import { bindListeners } from '../common/context.js'
import { attempt, callAddon, fromNative } from '../common/errors.js'
import { hasTags, type Member, tags } from '../common/member.js'
import { IN_FILTER } from '../members/filter.js'
import { binding, type NativeRing, type RingEntry } from '../native.js'
import type { HashRingOptions, RingChange, RingMember, RingOptions } from './ring-options.js'
import { Lookup } from './ring-table.js'

/** Up to this many owners of a key are found quicker in TypeScript, more in the addon. */
const WALK_MAX = 16

const ringShape = { virtualNodes: integer(1, 65_536), zoneAware: boolean }
const hashRingOptions = object(ringShape)
const clusterRingOptions = object({ ...ringShape, filter: object({ tags }), weightTag: text }, IN_FILTER)

const ringMember = object({
  name: text,
  weight: above(0),
  zone: (value, path) => (value === null ? null : text(value, path)),
})

/** Checks one name of a `HashRing`. */
function entryOf(member: unknown, path: string): RingEntry {
  const { name, weight = 1, zone } = ringMember(member, path)
  if (name === undefined) throw wrong(`${path}.name`, 'a string that is not empty', undefined)
  return { name, weight, ...(zone ? { zone } : {}) }
}

/** A ring that the addon builds, with a copy of its points for lookups in TypeScript. */
class Ring {
  readonly #native: NativeRing
  readonly #zoneAware: boolean
  /** The copy of the points; undefined after a change, until the next lookup. */
  #lookup: Lookup | undefined
  #version: string

  /** @internal */
  constructor({ virtualNodes = 100, zoneAware = false }: HashRingOptions) {
    this.#native = callAddon(binding(), (addon) => addon.NativeRing.create(virtualNodes, zoneAware))
    this.#zoneAware = zoneAware
    this.#version = this.#native.version()
  }

  /** Opaque text; equal for rings with equal names and options. */
  get version(): string {
    return this.#version
  }

  /** @internal Adds names, changes them and removes others; false if nothing changes. */
  change(added: RingEntry[], removed: string[]): boolean {
    const changed = callAddon(this.#native, (ring) => ring.change(added, removed))
    if (changed) {
      this.#lookup = undefined
      this.#version = this.#native.version()
    }
    return changed
  }

  /** The name a key belongs to; undefined if the ring is empty. */
  owner(key: string): string | undefined {
    if (typeof key !== 'string') throw wrongArgument('key', 'a string', key)
    return this.#points().owner(key)
  }

  /**
   * The first `n` distinct names on the ring from the key on, its owner first; all if there are fewer. With `zoneAware` no zone comes
   * twice while another has not come.
   */
  owners(key: string, n: number): string[] {
    if (typeof key !== 'string') throw wrongArgument('key', 'a string', key)
    if (!Number.isInteger(n) || n < 0 || n > 0xffff_ffff) throw wrongArgument('n', 'an integer >= 0', n)
    if (this.#zoneAware || n > WALK_MAX) return this.#native.owners(key.toWellFormed(), n)
    return this.#points().owners(key, n)
  }

  #points(): Lookup {
    this.#lookup ??= new Lookup(this.#native.table())
    return this.#lookup
  }
}

/**
 * A consistent-hash ring (Karger et al. 1997): each name has `virtualNodes` x weight points on a circle, and a key belongs to the name of
 * the next point. When a name is added or removed, only those keys move that it gets or had. Rings with equal names and options have equal
 * owners and versions on every machine, whatever the order of changes.
 */
export class HashRing extends Ring {
  readonly #names = new Set<string>()

  /** Throws `ERR_HEARSAY_OPTION` for a wrong option or member. */
  constructor(members: Iterable<RingMember> = [], options?: HashRingOptions) {
    super(hashRingOptions(options ?? {}, ''))
    if (typeof members?.[Symbol.iterator] !== 'function') throw wrongArgument('members', 'a list', members)
    const entries = Array.from(members, (member, i) => entryOf(member, `members[${i}]`))
    this.change(entries, [])
    for (const { name } of entries) this.#names.add(name)
  }

  /** Adds a name, or gives it a new weight or zone; false if nothing changes. Throws `ERR_HEARSAY_OPTION`. */
  add(member: RingMember): boolean {
    const entry = entryOf(member, 'member')
    const changed = this.change([entry], [])
    this.#names.add(entry.name)
    return changed
  }

  /** Removes a name; false if it was not there. */
  remove(name: string): boolean {
    argument(string, name, 'name')
    this.#names.delete(name)
    return this.change([], [name])
  }

  /** Whether the name is there. */
  has(name: string): boolean {
    return this.#names.has(name)
  }

  /** Number of names. */
  get size(): number {
    return this.#names.size
  }
}

/** The events of a {@link ClusterRing}. */
export interface ClusterRingEvents {
  change: [change: RingChange]
}

/**
 * A ring over the members of a cluster that are alive or suspect and match the filter, self included. Members with equal views and
 * equal options have equal rings and versions. A suspicion and its refutation move nothing. After `close`, or the cluster's end, it
 * stays as it was.
 */
export class ClusterRing extends EventEmitter<ClusterRingEvents> {
  readonly #ring: Ring
  readonly #closed: (ring: ClusterRing) => void
  readonly #options: RingOptions
  #entries = new Map<string, RingEntry>()

  /** @internal Use `cluster.ring()`. `closed` is called when the user has closed the ring. */
  constructor(members: readonly Member[], closed: (ring: ClusterRing) => void, options?: RingOptions) {
    super()
    this.#closed = closed
    this.#options = clusterRingOptions(options ?? {}, 'ring')
    this.#ring = new Ring(this.#options)
    this.update(members)
  }

  /** The name of the member a key belongs to; undefined if no member matches. */
  owner(key: string): string | undefined {
    return this.#ring.owner(key)
  }

  /**
   * The first `n` distinct members on the ring from the key on, its owner first; all if there are fewer. With `zoneAware` no zone comes
   * twice while another has not come.
   */
  owners(key: string, n: number): string[] {
    return this.#ring.owners(key, n)
  }

  /** Number of members on the ring. */
  get size(): number {
    return this.#entries.size
  }

  /** Opaque text; equal on members with equal views and options. */
  get version(): string {
    return this.#ring.version
  }

  /** Stops following the cluster: the ring stays as it is. Idempotent. */
  close(): void {
    this.#closed(this)
  }

  /** @internal Rebuilds the ring for these members. Returns what changed; undefined if the ring is the same. */
  update(members: readonly Member[]): RingChange | undefined {
    const { filter } = this.#options
    const wanted = new Map<string, RingEntry>()
    for (const member of members)
      if (hasTags(member, filter?.tags)) wanted.set(member.name, this.#entry(member))
    const added = [...wanted.keys()].filter((name) => !this.#entries.has(name))
    const removed = [...this.#entries.keys()].filter((name) => !wanted.has(name))
    const changed = [...wanted.values()].filter((entry) => {
      const known = this.#entries.get(entry.name)
      return known?.weight !== entry.weight || known.zone !== entry.zone
    })
    if (!this.#ring.change(changed, removed)) return undefined
    this.#entries = wanted
    return { added, removed, version: this.version }
  }

  /** The place of a member on the ring. Only a zone-aware ring gets its zone, so that no other ring changes with it. */
  #entry({ name, tags, zone }: Member): RingEntry {
    const { weightTag, zoneAware } = this.#options
    const tag = weightTag === undefined ? undefined : tags[weightTag]
    const weight = tag === undefined || tag.trim() === '' ? 1 : Number(tag)
    return {
      name,
      weight: weight > 0 && weight <= 1_000 ? weight : 1,
      ...(zoneAware && zone !== null ? { zone } : {}),
    }
  }
}

bindListeners(ClusterRing.prototype)

/** Events that change which members are alive or suspect, or their tags. `lagged` means that some of them may have been lost. */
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
  readonly #failed: (error: Error) => void
  readonly #rings = new Set<ClusterRing>()

  constructor(members: () => readonly Member[], failed: (error: Error) => void) {
    this.#members = members
    this.#failed = failed
  }

  /** Makes a ring that follows the members from now on. */
  open(options?: RingOptions): ClusterRing {
    const ring = new ClusterRing(this.#members(), (ended) => this.#rings.delete(ended), options)
    this.#rings.add(ring)
    return ring
  }

  /** Rebuilds all rings if these events change which members take part, and then emits `change`. */
  follow(events: readonly NativeEvent[], thrown: unknown[]): void {
    if (this.#rings.size === 0 || !events.some(({ type }) => VIEW_EVENTS.has(type))) return
    const changes: [ClusterRing, RingChange][] = []
    const members = attempt(this.#members)
    // The member has ended; the rings stay as they were.
    if (members === undefined) return
    for (const ring of this.#rings) {
      try {
        const change = ring.update(members)
        if (change !== undefined) changes.push([ring, change])
      } catch (error) {
        this.#failed(fromNative(error))
      }
    }
    for (const [ring, change] of changes) {
      if (!this.#rings.has(ring)) continue
      try {
        ring.emit('change', change)
      } catch (error) {
        thrown.push(error)
      }
    }
  }

  /** Leaves all rings as they are, as the cluster has ended. */
  end(): void {
    this.#rings.clear()
  }
}
