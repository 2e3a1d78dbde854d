import { type Check, oneOf, wrong } from '../common/check.js'
import { HearsayError } from '../common/errors.js'
import type { ClusterOptions } from './options.js'

// The gossip style, and the deprecated option `mode`, which the engine does not know.

/** The options under `gossip`. */
export type GossipOptions = NonNullable<ClusterOptions['gossip']>
type Style = NonNullable<GossipOptions['style']>
type Mode = NonNullable<GossipOptions['mode']>

/** The gossip options as the engine takes them. */
type EngineGossip = Omit<GossipOptions, 'mode'> & { style: Style; flush: boolean }

/** The default of `flush` in each style. In `pull`, the flush reaches only members that do not poll. */
const FLUSHES: Readonly<Record<Style, boolean>> = {
  tree: true,
  push: false,
  pull: true,
  'push-pull': false,
  'lazy-push': true,
}

const modeName = oneOf<Mode>('push-pull', 'push', 'pull', 'pull-only')

/** Validates `gossip.mode`. A member in the mode `push` never pulls, so `push-only` is another name for it. */
export const mode: Check<Mode> = (value, path) => modeName(value === 'push-only' ? 'push' : value, path)

/** The name of an option that is set to a value which only the random styles have. */
function randomOnlyOption({ flush, rumor = 'adaptive' }: GossipOptions): 'flush' | 'rumor' | undefined {
  if (flush === false) return 'flush'
  return rumor === 'adaptive' ? undefined : 'rumor'
}

/** Extends a check of each gossip option by a check of their combination. */
export function consistentGossip(checkEach: Check<GossipOptions>): Check<GossipOptions> {
  const check: Check<GossipOptions> = (value, path) => {
    const gossip = checkEach(value, path)
    if (gossip.style !== undefined && gossip.mode !== undefined) {
      const text = `${path}.style replaces ${path}.mode, and both are set: remove ${path}.mode`
      throw new HearsayError('ERR_HEARSAY_OPTION', text)
    }
    const option = gossip.style === 'tree' ? randomOnlyOption(gossip) : undefined
    if (option === undefined) return gossip
    const setting = option === 'flush' ? `${path}.flush: false` : `${path}.rumor`
    throw wrong(`${path}.style`, `a random style such as 'push-pull' to use ${setting}`, gossip.style)
  }
  // Keeps the `shape` from which errors suggest the names of nested options.
  return Object.assign(check, checkEach)
}

/** The style that options without `style` select. */
function styleOfMode(gossip: GossipOptions): Style {
  const styles: Record<Mode, Style> = {
    'push-pull': randomOnlyOption(gossip) === undefined ? 'tree' : 'push-pull',
    push: 'push',
    'push-only': 'push',
    pull: 'lazy-push',
    'pull-only': 'pull',
  }
  return styles[gossip.mode ?? 'push-pull']
}

/** Makes the style and the flush explicit. The style comes first, because the engine checks the others against it. */
export function engineGossip(gossip: GossipOptions = {}): EngineGossip {
  const { style, mode, flush, ...others } = gossip
  // Every mode flushes by default.
  if (style === undefined) return { style: styleOfMode(gossip), flush: flush ?? true, ...others }
  return { style, flush: flush ?? FLUSHES[style], ...others }
}

/** What a member reports of its gossip options. */
export interface GossipNames {
  /** The option `mode` or its default. Absent if `style` is set. */
  gossipMode?: Mode
  /** The style in use. Absent if `mode` is set. */
  gossipStyle?: Style
}

/** Names the gossip algorithm in the terms that the user chose. */
export function gossipNames(gossip: GossipOptions = {}): GossipNames {
  if (gossip.style !== undefined) return { gossipStyle: gossip.style }
  if (gossip.mode !== undefined) return { gossipMode: gossip.mode }
  return { gossipMode: 'push-pull', gossipStyle: styleOfMode(gossip) }
}
