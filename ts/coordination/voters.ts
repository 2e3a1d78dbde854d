import type { NativeCluster } from '../native.ts'

/** One of the members that elect the lock coordinator, as listed by `cluster.voters`. */
export interface Voter {
  /** The ID of the voter's process instance, as in `Member.id`. */
  readonly id: string
  /** The voter's name, or `null` if this member has no record of that process instance. */
  readonly name: string | null
  /** The voter's `ip:port`, or `null` without a record. */
  readonly address: string | null
  /** The value of the voter's `zone` tag, or `null`. */
  readonly zone: string | null
  /**
   * An opaque label that is equal for the voters on one machine, or `null` without a record. It can change
   * when the machine reboots.
   */
  readonly host: string | null
  /** Whether this voter is the coordinator, which grants the locks. */
  readonly coordinator: boolean
  /**
   * `dead`: the voter is unreachable, and may still be running. `exited`: its process is known to have
   * exited.
   */
  readonly status: 'alive' | 'dead' | 'exited'
}

/** @internal The voters that this member knows. */
export function listVoters(native: NativeCluster): Voter[] {
  return native.voters().map(({ id, name, address, zone, host, coordinator, status }) => ({
    id,
    name: name ?? null,
    address: address ?? null,
    zone: zone ?? null,
    host: host ?? null,
    coordinator,
    status,
  }))
}
