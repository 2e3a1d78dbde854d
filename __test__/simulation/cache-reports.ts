import {
  ALL_RESPONSIVE,
  type BlockReport,
  type OwnBlock,
  type Responsiveness,
} from '../../ts/common/responsiveness.ts'
import { viewWithoutReports } from '../support/peer-view.ts'

/** How long a report counts without a repeat. */
const REPORT_TTL_MS = 5_000

/** What the model needs of the member that owns the view. */
interface Owner {
  /** Runs `act` on the member's event loop, which may be blocked. */
  now(act: () => unknown): unknown
  world: { at(ms: number, act: () => unknown): void }
}

/** One member's view of blocked event loops, in virtual time. */
export class ModelView {
  readonly #owner: Owner
  readonly #reports = new Map<string, BlockReport>()
  /** By member: the newest episode that it has withdrawn. */
  readonly #withdrawn = new Map<string, number>()
  readonly #changeListeners = new Set<() => void>()
  readonly #resumeListeners = new Set<(block: OwnBlock) => void>()
  readonly #timeouts = viewWithoutReports()
  #episode = 0
  #unnoticedBlock: OwnBlock | undefined

  readonly api: Responsiveness = {
    ...ALL_RESPONSIVE,
    markOverdue: (...args) => this.#timeouts.markOverdue(...args),
    clearOverdue: (...args) => this.#timeouts.clearOverdue(...args),
    isOverdue: (...args) => this.#timeouts.isOverdue(...args),
    report: (name) => this.api.reports().get(name),
    reports: () => {
      this.api.ownEpisode()
      return this.#reports
    },
    onChange: (listener) => subscribe(this.#changeListeners, listener),
    onResume: (listener) => subscribe(this.#resumeListeners, listener),
    ownEpisode: () => {
      const block = this.#unnoticedBlock
      this.#unnoticedBlock = undefined
      if (block !== undefined) for (const listener of this.#resumeListeners) listener(block)
      return this.#episode
    },
  }

  constructor(owner: Owner) {
    this.#owner = owner
  }

  /** Records that this member's own event loop has been blocked for `forMs`, and returns the block's episode. */
  recordOwnBlock(forMs: number): number {
    if (this.#unnoticedBlock === undefined) this.#episode++
    this.#unnoticedBlock = { episode: this.#episode, forMs }
    return this.#episode
  }

  receive(name: string, report: BlockReport): void {
    if (report.episode <= (this.#withdrawn.get(name) ?? 0)) return
    this.#reports.set(name, report)
    this.#changed()
    this.#owner.world.at(REPORT_TTL_MS, () => this.#reports.get(name) === report && this.#remove(name))
  }

  withdraw(name: string, episode: number): void {
    this.#withdrawn.set(name, Math.max(episode, this.#withdrawn.get(name) ?? 0))
    if (this.#reports.get(name)?.episode === episode) this.#remove(name)
  }

  #remove(name: string): void {
    this.#reports.delete(name)
    this.#changed()
  }

  #changed(): void {
    this.#owner.now(() => {
      for (const listener of this.#changeListeners) listener()
    })
  }
}

function subscribe<T>(listeners: Set<T>, listener: T): () => void {
  listeners.add(listener)
  return () => listeners.delete(listener)
}
