import { argument, fitsUtf8, only, wrong } from '../../common/check.ts'
import { HearsayError } from '../../common/errors.ts'
import { perProcess } from '../../common/per-process.ts'
import { outsideTrace } from '../../common/untraced.ts'
import { addProbe } from '../../health/probes.ts'
import { Roster, type RosterHost } from './index.ts'
import { findFailingChange, findLostCopies, findMissingMembers, findStuckFill } from './problems.ts'

/** The reserved namespace of all rosters, without the prefix `hearsay/`. */
export const ROSTERS_NAMESPACE = 'rosters'
const OPEN_ROSTERS_MAX = 256

const rosterName = only<string>(
  '1..128 bytes of UTF-8 without control characters',
  (value) => fitsUtf8(value, 128) && /^\P{Cc}+$/u.test(value),
)

const rostersByCluster = perProcess('rosters', () => new WeakMap<object, Rosters>())

/** Returns the rosters of a cluster. */
export const rostersOf = (cluster: object): Rosters => rostersByCluster.get(cluster) as Rosters

/** The rosters that one member has opened, and their health problems. */
export class Rosters {
  readonly #host: RosterHost
  readonly #opened = new Map<string, Roster>()

  constructor(host: RosterHost) {
    this.#host = host
  }

  /** Makes these rosters known to the cluster's health checks and to {@link rostersOf}. */
  attach(cluster: object): void {
    rostersByCluster.set(cluster, this)
    for (const find of [findMissingMembers, findLostCopies, findFailingChange, findStuckFill])
      addProbe(cluster, () => find(this.#opened))
  }

  /** Returns the roster with this name, and opens it at the first call. */
  open(name: string, options: unknown): Roster {
    if (options !== undefined) throw wrong('options', 'omitted, because roster takes none', options)
    const known = this.#opened.get(name)
    if (known !== undefined) return known
    if (this.#opened.size >= OPEN_ROSTERS_MAX)
      throw new HearsayError('ERR_HEARSAY_BUSY', `a member can open at most ${OPEN_ROSTERS_MAX} rosters`)
    const roster = this.#create(name)
    this.#opened.set(name, roster)
    return roster
  }

  /** Opens a roster only for the duration of `use`, so that an operator's request leaves nothing behind. */
  async borrow<T>(name: string, use: (roster: Roster) => Promise<T>): Promise<T> {
    const roster = this.#create(name)
    try {
      return await use(roster)
    } finally {
      roster.close()
    }
  }

  /** Aborts all copies. Called when the member stops. */
  end(): void {
    for (const roster of this.#opened.values()) roster.close()
  }

  #create(name: string): Roster {
    argument(rosterName, name, 'name')
    return outsideTrace(() => new Roster(this.#host, name))
  }
}
