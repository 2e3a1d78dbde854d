// The features whose availability is checked, for the members and the checkers alike.
import type { Call } from './history.ts'
import { roundTripMs, type Topology } from './topology.ts'

/**
 * After a fault, every feature must work and the state must converge within this time. The profile `wan`
 * doubles the leases and the time to detect a failure.
 */
export const recoveryMs = ({ profile }: Topology): number => (profile === 'wan' ? 60_000 : 30_000)

/**
 * Each member must complete these operations again and again. `lead` needs only one member.
 */
export const FEATURES = [
  'set',
  'flush',
  'update',
  'create',
  'lock',
  'lead',
  'claim',
  'request',
  'heard',
  'counted',
  'cache delete',
] as const

export type Feature = (typeof FEATURES)[number]

const NEED_LOCKS: Feature[] = ['update', 'create', 'lock', 'lead']

/** The features that the application uses in this topology. */
export const featuresOf = ({ storage, locks }: Topology): Feature[] =>
  FEATURES.filter((feature) => (storage || feature !== 'flush') && (locks || !NEED_LOCKS.includes(feature)))

/** Without a fault, a write has replicated after this time. On a LAN, that normally takes 100 ms. */
export const replicatedMs = (topology: Topology): number => 2_000 + 3 * roundTripMs(topology)

/** The longest that a lease lasts without a renewal. */
export const leaseMs = ({ profile }: Topology): number => (profile === 'wan' ? 9_000 : 4_500)

/** The prefix of the lock that each process holds for as long as it runs. */
export const KEPT = 'kept/'

/** The TTL of a session. */
export const SESSION_MS = 90_000

/** The key that all members update. The other keys are updated too rarely to measure availability. */
export const HOT_KEY = 'orders/hot'

/** The feature that this call shows to be working. */
export function featureOf({ op, key, result, run, from, answers }: Call): Feature | undefined {
  if (result !== 'ok') return undefined
  if (op === 'update') return key === HOT_KEY ? 'update' : key?.startsWith('new/') ? 'create' : undefined
  if (op === 'held') return key === 'task' ? 'lead' : undefined
  if (op === 'request') return answers?.[0]?.run === run ? undefined : op
  if (op === 'heard') return from === run ? undefined : op
  return FEATURES.find((feature) => feature === op)
}
