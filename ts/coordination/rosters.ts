import { argument, fitsUtf8, only, show, wrong } from '../common/check.js'
import { HearsayError, messageOf } from '../common/errors.js'
import { perProcess } from '../common/per-process.js'
import { outsideTrace } from '../common/untraced.js'
import { addProbe } from '../health/probes.js'
import type { HealthProbe } from '../internals.js'
import { Roster, type RosterHost } from './roster.js'

/** The reserved namespace of all rosters, without the prefix `hearsay/`. */
export const ROSTERS_NAMESPACE = 'rosters'
const OPEN_ROSTERS_MAX = 256
/** Maximum missing members of one roster that a health problem names. */
const LISTED_MEMBERS_MAX = 10
/** A step of a change is reported after this many failures. Fewer are normal while a replica restarts. */
const REPORTED_FAILURES_MIN = 5
const ERROR_LENGTH_MAX = 200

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
    addProbe(cluster, () => this.#findMissing())
    addProbe(cluster, () => this.#findFailing())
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

  /** Finds the members that own data or are about to, but are not live. */
  #findMissing(): ReturnType<HealthProbe> {
    const found = [...this.#opened].flatMap(([name, roster]) => {
      const missing = roster.members().filter(({ live, status }) => !live && status !== 'leaving')
      if (missing.length === 0) return []
      const names = missing.slice(0, LISTED_MEMBERS_MAX).map((member) => member.name)
      const more = missing.length > names.length ? ` and ${missing.length - names.length} more` : ''
      const waits = roster.next === undefined ? '' : ', and its pending change waits'
      return { text: `the roster ${show(name)} is missing ${names.join(', ')}${more}${waits}`, missing }
    })
    if (found.length === 0) return undefined
    const facts = { missing: found.reduce((sum, { missing }) => sum + missing.length, 0) }
    return { code: 'roster-member-missing', detail: found.map(({ text }) => text).join('; '), facts }
  }

  /** Finds a pending change that keeps failing on this member. */
  #findFailing(): ReturnType<HealthProbe> {
    for (const [name, { failures }] of this.#opened) {
      if (failures.length < REPORTED_FAILURES_MIN) continue
      const error = messageOf(failures.at(-1)?.error).slice(0, ERROR_LENGTH_MAX)
      const detail = `the change of the roster ${show(name)} fails repeatedly: ${error}`
      return { code: 'work-failing', detail, facts: { failures: failures.length } }
    }
    return undefined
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
