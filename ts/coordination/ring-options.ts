/** Options of a `HashRing`. */
export interface HashRingOptions {
  /** Points on the ring for a name of weight 1, 1..65536; default 100. Shares deviate by about 1 / sqrt(virtualNodes) from their mean. */
  virtualNodes?: number | undefined
  /** Whether `owners` chooses names of different zones first; default false. */
  zoneAware?: boolean | undefined
}

/** One name of a `HashRing`. */
export interface RingMember {
  /** A text that is not empty. */
  name: string
  /** Share of the keys relative to other names, > 0; default 1. */
  weight?: number | undefined
  /** Names of one zone are expected to fail together. All names without a zone count as one zone. */
  zone?: string | null | undefined
}

/** Options of `cluster.ring`. Rings are equal only if their options are. */
export interface RingOptions extends HashRingOptions {
  /** Which members take part: those with all these tags. Default all. */
  filter?: { tags?: Readonly<Record<string, string | undefined>> | undefined } | undefined
  /** The tag that holds a member's weight, a number over 0 and at most 1000; all else counts as 1. Default: all members weigh 1. */
  weightTag?: string | undefined
}

/**
 * What changed in a ring. Both lists are empty if only weights or zones changed. Members that come or go together, as at the end of a
 * partition, are in one event, and none is told twice.
 */
export interface RingChange {
  /** Names that were not on the ring before. */
  added: string[]
  /** Names that are no longer on the ring. */
  removed: string[]
  /** The version of the changed ring. */
  version: string
}
