import { type Check, wrong } from '../common/check.ts'
import type { ClusterOptions } from './options.ts'

// The gossip style, and the options that depend on it.

/** The options under `gossip`. */
export type GossipOptions = NonNullable<ClusterOptions['gossip']>
type Style = NonNullable<GossipOptions['style']>

/** The default of `flush` in each style. In `pull`, the flush reaches only members that do not poll. */
const FLUSHES: Readonly<Record<Style, boolean>> = {
  tree: true,
  push: false,
  pull: true,
  'push-pull': false,
  'lazy-push': true,
}

/** The style that these options select. */
export const styleOf = (gossip: GossipOptions = {}): Style => gossip.style ?? 'tree'

/** Extends a check of each gossip option by a check of their combination. */
export function consistentGossip(checkEach: Check<GossipOptions>): Check<GossipOptions> {
  const check: Check<GossipOptions> = (value, path) => {
    const gossip = checkEach(value, path)
    const { flush = true, rumor = 'adaptive' } = gossip
    if (styleOf(gossip) !== 'tree' || (flush && rumor === 'adaptive')) return gossip
    const setting = flush
      ? `${path}.rumor (with ${path}.flush: true, to keep sending writes immediately)`
      : `${path}.flush: false`
    throw wrong(`${path}.style`, `a random style such as 'push-pull' to use ${setting}`, gossip.style)
  }
  // Keeps the `shape` from which errors suggest the names of nested options.
  return Object.assign(check, checkEach)
}

/** Makes the style and the flush explicit. The style comes first, because the engine checks the others against it. */
export function engineGossip(gossip: GossipOptions): GossipOptions {
  const { style = styleOf(gossip), flush = FLUSHES[style], ...others } = gossip
  return { style, flush, ...others }
}
