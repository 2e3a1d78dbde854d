// The features whose availability is checked, for the members and the checkers alike.
import type { Call } from './history.js'

/** After a fault, every feature must work and the state must converge within this time. */
export const RECOVERY_MS = 30_000

/**
 * Each member must complete these operations again and again. `lead` needs only one member, and `flush` needs
 * `storage`.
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
