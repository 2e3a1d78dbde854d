// The least share of each guarantee's checks that a batch of runs must make on time. A checker that postpones
// or cancels nearly everything finds nothing, so its batch fails.
import type { Status, Tallies } from './checks/verdict.ts'
import { isPlainRestart, type Plan } from './plan.ts'

const withLocks = ({ topology }: Plan) => topology.locks
const withWeb = ({ topology }: Plan) => topology.web
const withFaults = ({ episodes }: Plan) => episodes.length > 0
const withCondition = (kind: string) => (plan: Plan) =>
  plan.episodes.some(({ condition }) => condition?.kind === kind)
const TARGETED = ['crash', 'host', 'lost', 'rolling', 'partition', 'pause', 'block']
const withTarget = ({ episodes }: Plan) => episodes.some(({ event }) => TARGETED.includes(event?.kind ?? ''))
/** The first `count` episodes are plain restarts. */
const withPlainRestarts =
  (count: number) =>
  ({ topology, episodes }: Plan) =>
    episodes.length >= count &&
    episodes.slice(0, count).every((episode) => isPlainRestart(topology, Object.values(episode)))

/** A percentage or, where the share only reflects the drawn faults, a single check. */
type Floor = number | 'one check'

/** For each tally: its floor, and what a plan needs to exercise it. */
export const FLOORS: Record<string, [floor: Floor, ...needs: ((plan: Plan) => boolean)[]]> = {
  'Last writer wins': [100],
  Convergence: [100],
  watch: [100],
  ring: [100],
  request: [100],
  send: [100],
  query: [100],
  'broadcast: reached': [100],
  'Namespace quota': [100, withCondition('quota')],
  'lock: lease renewal, at rest': [70, withLocks],
  'lead: stable leader, at rest': [70, withLocks],
  'lock: mutual exclusion': [70, withLocks],
  'lock: fencing token': [70, withLocks],
  'Fenced write': [70, withLocks],
  'Atomic update': [70, withLocks],
  'Cache: one load': [70],
  spread: [60],
  'Sessions, after a restart': [50, withWeb, withPlainRestarts(1)],
  'Visibility of an update': [50, withLocks],
  Counters: [50],
  'Restore and import': [50, withCondition('backup')],
  claim: [40],
  'lock: lease renewal': [40, withLocks],
  'lead: stable leader': [40, withLocks],
  'request: availability': [40],
  'Rate limits': [40, withWeb],
  broadcast: [30],
  Sessions: [30, withWeb],
  'Socket.IO': [30, withWeb],
  Presence: [30, withWeb],
  Recovery: [30, withFaults],
  Cache: [20],
  'lock: lease renewal, beside a fault': [20, withLocks, withTarget],
  'lead: stable leader, beside a fault': [20, withLocks, withTarget],
  health: [10],
  'Sessions, beside a fault': [10, withWeb, withTarget],
  // Every run has loads before its first fault.
  'Cache: one load, among faults': ['one check'],
  'Sessions, after a restart among faults': ['one check', withWeb, withPlainRestarts(2)],
}

const STATUSES: Status[] = ['checked', 'postponed', 'starved', 'cancelled']

export function sum(all: Tallies[]): Tallies {
  const total: Tallies = {}
  for (const [name, tally] of all.flatMap((tallies) => Object.entries(tallies))) {
    total[name] ??= {}
    for (const status of STATUSES) total[name][status] = (total[name][status] ?? 0) + (tally[status] ?? 0)
  }
  return total
}

/** The percentage of checks that were made on time, rounded down. */
function shareOf(tally: Tallies[string] = {}): number {
  const count = STATUSES.reduce((total, status) => total + (tally[status] ?? 0), 0)
  return Math.floor((100 * (tally.checked ?? 0)) / Math.max(1, count))
}

/** One line for each guarantee, with its checked share and its counts. */
export const describeShares = (tallies: Tallies): string[] =>
  Object.entries(tallies).map(([name, tally]) => {
    const counts = STATUSES.filter((status) => tally[status]).map((status) => `${tally[status]} ${status}`)
    return `${String(shareOf(tally)).padStart(3)}% ${name}: ${counts.join(', ')}`
  })

/** The guarantees that a plan exercises. */
export const exercisedBy = (plan: Plan): string[] =>
  Object.keys(FLOORS).filter((name) => {
    const [, ...needs] = FLOORS[name] ?? [0]
    return needs.every((isIn) => isIn(plan))
  })

/** One line for each guarantee that these plans exercise, and whose checked share is below its floor. */
export function belowFloors(plans: Plan[], tallies: Tallies): string[] {
  const unknown = Object.keys(tallies).filter((name) => !(name in FLOORS))
  const low = [...new Set(plans.flatMap(exercisedBy))].flatMap((name) => {
    const [share, [floor] = [0]] = [shareOf(tallies[name]), FLOORS[name]]
    if (floor === 'one check') return tallies[name]?.checked ? [] : [`"${name}" was never checked on time`]
    return share < floor ? [`"${name}" has a checked share of ${share}%, below its floor of ${floor}%`] : []
  })
  return [...unknown.map((name) => `"${name}" has no floor`), ...low]
}
