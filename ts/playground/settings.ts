import type { ClusterOptions } from '../options/options.js'
import { PRESETS, type Settings } from './model.js'

const DEFAULT_SETTLE_MS = 3_000
/** In push-pull, a member stops spreading a rumor after this many contacts with peers that already had it. */
const NEEDLESS_CONTACTS_MAX = 2

/** hearsay's algorithms, with rounds and a network that are slow enough to watch. */
export const INITIAL_SETTINGS: Settings = {
  ...PRESETS.defaults,
  intervalMs: 400,
  settleMs: DEFAULT_SETTLE_MS,
  delayMs: 250,
  jitterMs: 0,
  lossPercent: 0,
}

/** The options that decide when a member gossips a write to random peers, and when it stops. */
function rumorOptionsOf({ mode, flush, hotRounds }: Settings): ClusterOptions['gossip'] {
  if (mode === 'tree') return {}
  if (hotRounds > 0) return { flush, rumor: { feedback: false, loss: 'counter', k: hotRounds } }
  if (mode !== 'push-pull') return { flush }
  // With the flush, only a stopping rule turns off the relay tree.
  return { flush, rumor: { feedback: true, loss: 'counter', k: NEEDLESS_CONTACTS_MAX } }
}

/** Returns the options of `Cluster.start` for these settings. Those of the network are injected faults instead. */
export function optionsOf(
  settings: Settings,
): Pick<ClusterOptions, 'gossip' | 'antiEntropy' | 'failureDetector'> {
  const { mode, fanout, intervalMs, settleMs, model, threshold, heartbeatMs, verdict } = settings
  return {
    gossip: { mode: mode === 'tree' ? 'push-pull' : mode, fanout, intervalMs, ...rumorOptionsOf(settings) },
    ...(settleMs === DEFAULT_SETTLE_MS ? {} : { antiEntropy: { settleMs } }),
    failureDetector: {
      model,
      threshold,
      heartbeatIntervalMs: heartbeatMs,
      ...(verdict === 'prompt' ? { probeRounds: 1, patienceMs: 100, lines: false } : {}),
    },
  }
}
