import { types } from 'node:util'
import { type Check, integer, object, show } from './common/check.js'
import { type Codec, codec, decode, encodeBytes } from './common/codec.js'
import { attempt, callAddon, HearsayError } from './common/errors.js'
import { countMalformed, malformedIn } from './common/malformed.js'
import type { NoSchema, SchemaShape } from './common/schema.js'
import type { Claiming, ClaimOptions } from './coordination/claim-host.js'
import type { Leading, LeadOptions } from './coordination/lead.js'
import type { Held, LockOptions, Locks } from './coordination/lock.js'
import { MessagingObject, type MessagingTarget } from './messages/messaging.js'
import type { MessageRouter } from './messages/router.js'
import { SPACE_TOPICS, type Space } from './messages/topic.js'
import { State, type StateHost } from './state/state.js'
import { SPACES } from './state/watchers.js'

/** Checks a {@link Quota}. Throws `ERR_HEARSAY_OPTION`. @internal */
export const quota: Check<Quota> = object({
  entriesMax: integer(1, Number.MAX_SAFE_INTEGER),
  bytesMax: integer(1, Number.MAX_SAFE_INTEGER),
})
const namespaceOptions = object({ codec, quota })

/** Longest name of a namespace in bytes. */
const NAME_BYTES_MAX = 64
/** The names of namespaces that hearsay itself uses begin with this. */
const RESERVED = 'hearsay/'
/** Namespaces of one cluster at most. */
const NAMESPACES_MAX = 1_024

/**
 * Limits the state of a namespace. A write on this member that would exceed it throws `ERR_HEARSAY_QUOTA`. Deletes, writes that do not grow
 * the namespace, and entries from other members or from disk are always accepted. Set the same quota on all members.
 */
export interface Quota {
  /** Keys that have a value. Default: no limit. */
  entriesMax?: number | undefined
  /** Bytes of keys and values as they are stored. A deleted or expired key counts without its value for another day. Default: no limit. */
  bytesMax?: number | undefined
}

/** Options of `cluster.namespace`. */
export interface NamespaceOptions {
  /** How values and payloads of the namespace are encoded; default: as in the cluster. Every member must use the same codec. */
  codec?: Codec | undefined
  /** Replaces the quota of the namespace on this member; `{}` removes it. Default: the quota stays as it is, at first none. */
  quota?: Quota | undefined
}

/**
 * A part of a cluster with keys, topics and a codec of its own, so that libraries can use the application's cluster. Its calls are those
 * of `Cluster`. `cluster.state` neither lists nor watches what a namespace holds.
 */
export class Namespace<S extends SchemaShape = NoSchema> extends MessagingObject<S> {
  /** The name by which `cluster.namespace` opens it. */
  readonly name: string
  /** The shared state of this namespace. */
  readonly state: State<S>
  readonly #cluster: Coordination

  /** @internal Use `cluster.namespace()`. */
  constructor(name: string, space: Space, state: State<S>, router: MessageRouter, cluster: Coordination) {
    super((): MessagingTarget => ({ router, space }))
    this.name = name
    this.state = state
    this.#cluster = cluster
  }

  /** As `cluster.claim`. */
  claim(key: string, options?: ClaimOptions): Promise<boolean> {
    return this.#cluster.claim(this.name, key, options)
  }

  /** As `cluster.lock`. */
  lock(key: string, options?: LockOptions): Promise<Held>
  lock<T>(key: string, work: (held: Held) => T | Promise<T>, options?: LockOptions): Promise<T>
  lock<T>(
    key: string,
    work?: ((held: Held) => T | Promise<T>) | LockOptions,
    options?: LockOptions,
  ): Promise<Held | T> {
    return this.#cluster.lock(this.name, key, work, options)
  }

  /** As `cluster.lead`. */
  lead(name: string, work: (held: Held) => unknown, options?: LeadOptions): Leading {
    return this.#cluster.lead(this.name, name, work, options)
  }
}

/** @internal `claim`, `lock` and `lead` of a cluster; `space` is the name of the namespace. */
export interface Coordination extends Pick<Claiming, 'claim'>, Pick<Locks, 'lock'> {
  lead(space: string, name: string, work: (held: Held) => unknown, options?: LeadOptions): Leading
}

/** @internal The part of {@link StateHost} that the application's state and all namespaces share. */
export type StatesHost = Omit<StateHost, 'space'>

/** @internal The state of the application, and its namespaces. */
export class Namespaces {
  readonly #host: StatesHost
  readonly #router: MessageRouter
  readonly #cluster: Coordination
  readonly #opened = new Map<string, { codec: Codec; namespace: Namespace }>()
  /** The state of the application. */
  readonly root: State

  constructor(host: StatesHost, router: MessageRouter, cluster: Coordination) {
    this.#host = host
    this.#router = router
    this.#cluster = cluster
    this.root = this.#state('', host.codec)
  }

  /** The namespace of this name; made at the first call. */
  open(name: string, options?: NamespaceOptions): Namespace {
    checkName(name)
    if (name.startsWith(RESERVED)) {
      const message = `namespaces that begin with '${RESERVED}' are hearsay's own`
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', message)
    }
    const { codec, quota } = namespaceOptions(options ?? {}, 'namespace')
    const namespace = this.#open(name, codec)
    if (quota !== undefined) {
      const { entriesMax = Number.POSITIVE_INFINITY, bytesMax = Number.POSITIVE_INFINITY } = quota
      callAddon(this.#host.native(), (native) => native.setQuota(name, entriesMax, bytesMax))
    }
    return namespace
  }

  /** A namespace that hearsay itself uses. */
  reserved(name: string): Namespace {
    return this.#open(RESERVED + name, 'json')
  }

  #open(name: string, codec: Codec | undefined): Namespace {
    const opened = this.#opened.get(name)
    if (opened !== undefined) {
      if (codec === undefined || codec === opened.codec) return opened.namespace
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', `the namespace '${name}' has another codec already`)
    }
    if (this.#opened.size >= NAMESPACES_MAX) {
      const message = `a cluster has at most ${NAMESPACES_MAX} namespaces, those of caches and integrations included`
      const remedy = 'for tenants or users, begin the keys with their names instead'
      throw new HearsayError('ERR_HEARSAY_BUSY', `${message}: ${remedy}`)
    }
    const undecodable = (): boolean => countMalformed(namespace)
    const space = { name, prefix: `${SPACE_TOPICS}${name}\0`, codec: codec ?? this.#host.codec, undecodable }
    const state = this.#state(`${SPACES}${name}\0`, storageCodec(space.codec, this.#host.codec), undecodable)
    const namespace = new Namespace(name, space, state, this.#router, this.#cluster)
    this.#opened.set(name, { codec: space.codec, namespace })
    return namespace
  }

  /** The number of malformed payloads in each namespace that hearsay itself reads. */
  malformed(): Record<string, number> {
    const counts = [...this.#opened].map(([name, { namespace }]) => [name, malformedIn(namespace)])
    return Object.fromEntries(counts.filter(([, count]) => count !== undefined))
  }

  #state(space: string, codec: Codec, undecodable?: () => boolean): State {
    const failed = (error: HearsayError): void => {
      if (!undecodable?.()) this.#host.failed(error)
    }
    return new State({ ...this.#host, space, codec, failed })
  }
}

function checkName(name: unknown): asserts name is string {
  const bytes = typeof name === 'string' && name.isWellFormed() ? Buffer.byteLength(name) : 0
  if (bytes > 0 && bytes <= NAME_BYTES_MAX && !String(name).includes('\0')) return
  const must = `a namespace is named by 1..${NAME_BYTES_MAX} bytes of UTF-8 without U+0000`
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `${must}, got ${show(name)}`)
}

/**
 * The codec by which the values of a namespace with the codec `own` are stored. Versions without namespaces took these for values of the
 * application and decoded them with the codec of the cluster. So the bytes of `own` are stored as a value of that codec; in JSON this is
 * their base64.
 */
function storageCodec(own: Codec, cluster: Codec): Codec {
  if (own === cluster || cluster === 'bytes') return own
  const what = 'a value of a namespace'
  if (cluster === 'json') {
    return {
      encode: (value) => Buffer.from(`"${Buffer.from(encodeBytes(own, what, value)).toString('base64')}"`),
      decode: (bytes) => {
        const stored = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
        return decode(own, what, Buffer.from(stored.toString('latin1', 1, stored.length - 1), 'base64'))
      },
    }
  }
  if (!keepsBytes(cluster)) return own
  return {
    encode: (value) => cluster.encode(encodeBytes(own, what, value)),
    decode: (bytes) => decode(own, what, Buffer.from(cluster.decode(bytes) as Uint8Array)),
  }
}

/** Whether a codec of the user's decodes bytes to the same bytes. */
function keepsBytes(codec: Exclude<Codec, string>): boolean {
  const bytes = Uint8Array.of(0, 255, 34)
  const back = attempt(() => codec.decode(codec.encode(bytes)))
  return types.isUint8Array(back) && Buffer.from(back).equals(bytes)
}
