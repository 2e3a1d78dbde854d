// Keeps each worker's list beyond its death, so that operators see which keys it has left without a worker. All other
// records of a job are ephemeral, and disappear exactly then.
import { onAbort } from '../../common/abort.ts'
import { attempt } from '../../common/errors.ts'
import type { Member } from '../../common/member.ts'
import { isString, listOf, recordOf, type Shape } from '../../common/shapes.ts'
import { clearInterval, setInterval } from '../../common/timers.ts'
import { hostOf, type State } from '../../state/state.ts'
import { digestOf, type Packed, pack } from './records.ts'

/** The prefix of the state keys of {@link KeptList}s. `space\0name/number/memberId` follows. */
export const KEPT_PREFIX = 'kept\0'

const RENEWAL_MS = 6 * 3_600_000
/** A list outlasts its last renewal by a day, which is as long as a member is reported as dead. */
const TTL_MS = RENEWAL_MS + 24 * 3_600_000
/** A list whose names take more than this is stored as digests, whose size is known. */
const NAMES_BYTES_MAX = 16_384

/** The keys of one worker, either by name or by digest. No worker reads it. */
export interface KeptList {
  names: readonly string[]
  digests: Packed
}

export const isKeptList: Shape<KeptList> = recordOf<KeptList>({ names: listOf(isString), digests: isString })

/** The ID of the member that has written the {@link KeptList} with this state key. */
export const writerOf = (stateKey: string): string => stateKey.slice(stateKey.lastIndexOf('/') + 1)

/** Stores the lists of one member's workers. */
export class KeptLists {
  readonly #state: State
  readonly #memberId: string
  readonly #lists = new Map<string, KeptList>()
  readonly #renewal: NodeJS.Timeout
  #workers = 0
  #isRetired: boolean

  /** `leaving` is aborted when a shutdown stops all workers. */
  constructor(state: State, self: Member, leaving: AbortSignal) {
    this.#state = state
    this.#memberId = self.id
    this.#renewal = setInterval(() => this.#renew(), RENEWAL_MS).unref()
    this.#isRetired = leaving.aborted
    onAbort(leaving, () => this.retire())
  }

  /** Returns the state key for a new worker. `space` is the name of the user's namespace, or empty. */
  createKey(space: string, name: string): string {
    return `${KEPT_PREFIX}${space}\0${name}/${this.#workers++}/${this.#memberId}`
  }

  set(stateKey: string, keys: ReadonlySet<string>): void {
    if (this.#isRetired) return
    const names = [...keys]
    const bytesMax = Math.min(NAMES_BYTES_MAX, hostOf(this.#state).valueBytesMax / 2)
    const fits = Buffer.byteLength(JSON.stringify(names)) <= bytesMax
    const list = fits ? { names, digests: '' } : { names: [], digests: pack(names.map(digestOf)) }
    this.#lists.set(stateKey, list)
    this.#write(stateKey, list)
  }

  delete(stateKey: string): void {
    // This fails only if the member has stopped.
    if (this.#lists.delete(stateKey)) attempt(() => this.#state.delete(stateKey))
  }

  /** Deletes all lists, because the member is leaving. */
  retire(): void {
    this.#isRetired = true
    for (const stateKey of this.#lists.keys()) this.delete(stateKey)
  }

  /** Called when the member has stopped. */
  end(): void {
    clearInterval(this.#renewal)
  }

  #renew(): void {
    for (const [stateKey, list] of this.#lists) this.#write(stateKey, list)
  }

  #write(stateKey: string, list: KeptList): void {
    // A full state must not stop the worker. The next renewal tries again.
    attempt(() => this.#state.set(stateKey, list, { ttlMs: TTL_MS }))
  }
}
