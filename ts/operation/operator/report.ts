import { version } from '../../common/version.ts'
import type { OperatedCluster } from '../operated.ts'
import { unreplacedDeadMembers } from './dead-members.ts'
import { type HeldLocks, heldLocks } from './locks.ts'

/**
 * A report lists the alive members only if there are at most this many. Suspect and dead members are always
 * listed.
 */
const LISTED_ALIVE_MEMBERS_MAX = 64
/** Maximum names in the lists of suspect and dead members. */
const LISTED_UNRESPONSIVE_MEMBERS_MAX = 64

/** Maximum locks in a report. It is small, because reports are requested every few seconds. */
export const REPORTED_LOCKS_MAX = 16

/** A member's status and its view of the cluster, for operators. */
export interface Report {
  readonly version: string
  readonly node: string
  /** The number of live members that the reporting member knows. */
  readonly size: number
  /** Merkle root of the reporting member's replica. Equal roots mean equal replicas. */
  readonly root: string
  /** Names of the members that the reporting member considers alive. Omitted in large clusters. */
  readonly sees?: string[]
  readonly suspects: string[]
  readonly dead: string[]
  /** The members for which it has the problem `member-dead`. A member that started later does not know them. */
  readonly missing?: string[]
  readonly locks: HeldLocks
}

/** Builds this member's status report: its version, its view of the other members, and its locks. */
export function report(cluster: OperatedCluster): Report {
  const members = cluster.members({ liveness: ['alive', 'suspect', 'dead'] })
  const named = (liveness: string): string[] =>
    members.filter((member) => member.liveness === liveness).map(({ name }) => name)
  const alive = named('alive')
  return {
    version: version(),
    node: process.version,
    size: cluster.size,
    root: cluster.root(),
    ...(alive.length <= LISTED_ALIVE_MEMBERS_MAX ? { sees: alive } : {}),
    suspects: named('suspect').slice(0, LISTED_UNRESPONSIVE_MEMBERS_MAX),
    dead: named('dead').slice(0, LISTED_UNRESPONSIVE_MEMBERS_MAX),
    missing: unreplacedDeadMembers(cluster).slice(0, LISTED_UNRESPONSIVE_MEMBERS_MAX),
    locks: heldLocks(cluster, REPORTED_LOCKS_MAX),
  }
}
