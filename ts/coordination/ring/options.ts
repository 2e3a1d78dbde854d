/** Options of a `HashRing`. */
export interface HashRingOptions {
  /**
   * Points on the ring for a node of weight 1, from 1 to 65,536. Shares vary by about 1 / sqrt(virtualNodes).
   * Default 100.
   */
  virtualNodes?: number | undefined
  /** Makes `owners` pick nodes from different zones first. Default `false`. */
  zoneAware?: boolean | undefined
}

/** One node of a `HashRing`. */
export interface RingMember {
  /** The node's name, which must not be empty. */
  name: string
  /** The node's relative share of the keys, above 0. Default 1. */
  weight?: number | undefined
  /** The node's failure domain. All nodes without a zone count as one zone. */
  zone?: string | null | undefined
}

/** Options of `cluster.ring`. Members agree on owners only if they use the same options. */
export interface RingOptions extends HashRingOptions {
  /**
   * Includes only members that have all these tags. A member is removed when it calls `shutdown`, unless all of
   * them are shutting down.
   *
   * Default: every live member until it has left, except for those of `hearsay agent` and `hearsay lock`. In a
   * cluster that has only such members, the ring has the agents.
   */
  filter?: { tags?: Readonly<Record<string, string | undefined>> | undefined } | undefined
  /**
   * The tag that holds a member's weight, above 0 and at most 1,000. Any other value counts as 1, with a
   * process warning. Default: equal weights.
   */
  weightTag?: string | undefined
}

/**
 * A change of a ring. Members that join or leave together are reported in one event.
 *
 * Both lists are empty if only weights or zones changed, or if this member changed its tags and immediately
 * restored them.
 */
export interface RingChange {
  /** Names of the members that were added. */
  added: string[]
  /** Names of the members that were removed. */
  removed: string[]
  /** The ring's new version. */
  version: string
}
