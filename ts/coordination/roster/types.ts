// The live page is checked against this type, so this file must not import Node.js types.

/** A member of a roster. */
export interface RosterMember {
  /** The member's option `name`. */
  name: string
  /** The weight that it last joined with. */
  weight: number
  /** The `zone` tag that it last joined with. */
  zone: string | null
  /** A `joining` member is only in `next.owners`, and a `leaving` member is not in `next.owners`. */
  status: 'joining' | 'active' | 'leaving'
  /** Whether the pending change waits for this member's `fill`. */
  filling: boolean
  /** Whether a process with this name is live, as far as the calling member knows. */
  live: boolean
}
