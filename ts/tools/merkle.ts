import { types } from 'node:util'
import { checkKey, wrongArgument } from '../common/check.ts'
import { callAddon } from '../common/errors.ts'
import { nextTurn, performance } from '../common/timers.ts'
import { binding, type NativeMerkle, type NativeMerkleComparison } from '../native.ts'

/** The work that `diffRemote` does in one turn of the event loop, in hashed entries. */
const STEP_WORK = 16_384
/** The same for `answer`. It is higher, because each further step costs a round trip. */
const ANSWER_WORK = 65_536
/** A comparison that has run for less time than this does not yield, which would slow down small ones. */
const TURN_MS_MIN = 0.2

/** Returns a function that yields to the event loop, unless it has just done so. */
function createPacer(): () => Promise<void> | undefined {
  let resumedAt = performance.now()
  const resume = (): void => {
    resumedAt = performance.now()
  }
  return () => (performance.now() - resumedAt < TURN_MS_MIN ? undefined : nextTurn().then(resume))
}

// This means `Uint8Array<ArrayBuffer>`, which `fetch` requires and TypeScript before 5.7 rejects.
/** A question or answer of {@link MerkleTree.diffRemote}: a `Uint8Array` of opaque bytes. */
export type MerkleMessage = ReturnType<Uint8Array['slice']>

/**
 * A map with a Merkle root, for comparing two maps quickly.
 *
 * Equal maps have equal roots, regardless of the order of changes. It stores keys and BLAKE3 hashes of
 * values, not the values. Strings are hashed as UTF-8.
 *
 * @example
 * ```ts
 * import { MerkleTree } from 'hearsay'
 *
 * const [a, b] = [new MerkleTree(), new MerkleTree()]
 * a.set('key', 'value')
 * a.diff(b) // ['key']
 * ```
 */
export class MerkleTree {
  readonly #native: NativeMerkle
  /** The frequent calls are static and take the tree's ID, because that is cheaper than a native method. */
  readonly #calls = binding().NativeMerkle
  readonly #id: number
  #isHashing = false

  /**
   * Creates a tree from a `Map` or other `[key, value]` pairs. The tree does not follow later changes of the map.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` for an invalid entry.
   */
  constructor(entries?: Iterable<readonly [key: string, value: string | Uint8Array]> | null) {
    this.#native = this.#calls.create()
    this.#id = this.#native.id
    if (entries === undefined || entries === null) return
    if (typeof entries[Symbol.iterator] !== 'function')
      throw wrongArgument('entries', 'a Map or a list of [key, value] pairs', entries)
    for (const entry of entries) {
      if (!Array.isArray(entry)) throw wrongArgument('each entry', 'a [key, value] pair', entry)
      this.set(entry[0], entry[1])
    }
  }

  /** Sets a key, and returns whether its value changed. */
  set(key: string, value: string | Uint8Array): boolean {
    checkKey(key)
    if (typeof value === 'string' && value.isWellFormed()) return this.#calls.setText(this.#id, key, value)
    if (types.isUint8Array(value)) return this.#calls.setBytes(this.#id, key, value)
    throw wrongArgument('value', 'a well-formed string or a Uint8Array', value)
  }

  /** Removes a key, and returns whether it existed. */
  delete(key: string): boolean {
    checkKey(key)
    return this.#calls.delete(this.#id, key)
  }

  /** Returns whether the key exists. */
  has(key: string): boolean {
    checkKey(key)
    return this.#calls.has(this.#id, key)
  }

  /**
   * Removes all keys.
   *
   * This frees the tree's memory immediately: about 200 bytes per key plus the key, outside the JavaScript
   * heap. A dropped tree is freed only after a garbage collection.
   */
  clear(): void {
    this.#native.clear()
  }

  /** Number of keys. */
  get size(): number {
    return this.#calls.size(this.#id)
  }

  /** Returns the root hash as 64 hex digits. */
  root(): string {
    return this.#calls.root(this.#id)
  }

  /**
   * Lists the keys that are in only one tree or have different values, sorted. The cost grows with the number
   * of differences.
   */
  diff(other: MerkleTree): string[] {
    if (typeof other !== 'object' || other === null || !(#native in other))
      throw wrongArgument('other', 'a MerkleTree', other)
    return this.#native.diff(other.#native)
  }

  /**
   * Lists the keys that differ from a tree in another process, sorted.
   *
   * `request` must deliver each question to that tree's {@link MerkleTree.answer}, and return the result. A
   * message has at most 64 KiB, unless a single key needs more. Both trees may change meanwhile: the list is
   * exact for every key that neither side writes. To cancel or time out, throw from `request`.
   * The comparison runs in short steps, and yields to the event loop between them.
   *
   * @throws The error of `request`, `ERR_HEARSAY_CODEC` for a malformed answer, or `ERR_HEARSAY_ARGUMENT` if
   * `request` returns neither a `Uint8Array` nor an `ArrayBuffer`.
   * @example
   * ```ts
   * import { MerkleTree } from 'hearsay'
   *
   * const tree = new MerkleTree([['key', 'value']])
   * const trees = cluster.namespace('trees', { codec: 'bytes' })
   * trees.respond('compare', (question) => tree.answer(question))
   * const keys = await tree.diffRemote((question) => trees.request('web-2', 'compare', question))
   * ```
   */
  async diffRemote(request: (question: MerkleMessage) => unknown): Promise<string[]> {
    if (typeof request !== 'function') throw wrongArgument('request', 'a function', request)
    const comparison = binding().NativeMerkleComparison.create()
    const pace = createPacer()
    try {
      for (;;) {
        while (!comparison.prepare(this.#native, STEP_WORK)) await nextTurn()
        const question = comparison.question()
        if (question === null) return await takeKeys(comparison, pace)
        const answer = checkMessage(await request(question as MerkleMessage), 'the result of request')
        callAddon(comparison, (native) => native.handleAnswer(answer))
        // `request` may have answered without any I/O.
        await pace()
      }
    } finally {
      comparison.close()
    }
  }

  /**
   * Answers a question from another tree's {@link MerkleTree.diffRemote}, and keeps no state about it.
   *
   * @throws `ERR_HEARSAY_CODEC` for a malformed question, or `ERR_HEARSAY_ARGUMENT` if it is neither a
   * `Uint8Array` nor an `ArrayBuffer`.
   */
  answer(question: unknown): MerkleMessage {
    const bytes = checkMessage(question, 'question')
    const answer = callAddon(this.#native, (native) => native.answer(bytes, ANSWER_WORK))
    if (!this.#isHashing && this.size > STEP_WORK) void this.#hashInBackground()
    return answer as MerkleMessage
  }

  /** Computes the missing digests while an answer travels, so that later questions need no extra round trips. */
  async #hashInBackground(): Promise<void> {
    this.#isHashing = true
    // Preparing a comparison's first question hashes the whole tree, and stops if writes keep undoing that.
    const comparison = binding().NativeMerkleComparison.create()
    do await nextTurn()
    while (!comparison.prepare(this.#native, STEP_WORK))
    comparison.close()
    this.#isHashing = false
  }
}

async function takeKeys(comparison: NativeMerkleComparison, pace: () => unknown): Promise<string[]> {
  const keys: string[] = []
  for (;;) {
    const slice = callAddon(comparison, (native) => native.takeKeys(STEP_WORK))
    if (slice.length === 0) return keys
    for (const key of slice) keys.push(key)
    await pace()
  }
}

function checkMessage(message: unknown, name: string): Uint8Array {
  if (types.isUint8Array(message)) return message
  // A view of a detached buffer would throw a TypeError.
  if (types.isArrayBuffer(message)) return message.byteLength > 0 ? new Uint8Array(message) : new Uint8Array()
  const hint = "with fetch, use arrayBuffer(); in a cluster, use a namespace with codec: 'bytes'"
  throw wrongArgument(name, `a Uint8Array or an ArrayBuffer (${hint})`, message)
}
