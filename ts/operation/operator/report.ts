import { version } from '../../common/version.js'
import type { HeldLock } from '../../coordination/lock.js'
import { internalsOf } from '../../internals.js'
import type { Operated } from '../operated.js'

/** In clusters with up to this many living members a report lists them. In larger ones it only lists those that are suspect or dead. */
const SEES_MAX = 64
/** Most names in the lists of suspect and of dead members. */
const NAMES_MAX = 64

/** Most locks in a report, which is asked for every few seconds. */
const LOCKS_MAX = 16

/** Locks that a member holds, the oldest first. `more`: how many others it holds. */
export interface HeldLocks {
  readonly held: HeldLock[]
  readonly more: number
}

/** What a member tells operators of itself, and of how it sees the others. */
export interface Report {
  readonly version: string
  readonly node: string
  /** How many members it holds alive or suspect. */
  readonly size: number
  /** Merkle root of its replica. */
  readonly root: string
  /** Names of the members that it holds alive; undefined in large clusters. */
  readonly sees?: string[]
  readonly suspects: string[]
  readonly dead: string[]
  readonly locks: HeldLocks
}

/** Lists the locks that this member holds, `max` of them at most. */
export function heldLocks(cluster: Operated, max: number): HeldLocks {
  return internalsOf(cluster).locks?.list(max) ?? { held: [], more: 0 }
}

/** The report of this member. */
export function report(cluster: Operated): Report {
  const members = cluster.members({ liveness: ['alive', 'suspect', 'dead'] })
  const named = (liveness: string): string[] =>
    members.filter((member) => member.liveness === liveness).map(({ name }) => name)
  const alive = named('alive')
  return {
    version: version(),
    node: process.version,
    size: cluster.size,
    root: cluster.root(),
    ...(alive.length <= SEES_MAX ? { sees: alive } : {}),
    suspects: named('suspect').slice(0, NAMES_MAX),
    dead: named('dead').slice(0, NAMES_MAX),
    locks: heldLocks(cluster, LOCKS_MAX),
  }
}
