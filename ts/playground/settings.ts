import type { ClusterOptions } from '../options/options.ts'
import { canChooseFlush, PRESETS, type Settings } from './model.ts'

/** In push-pull, a member stops spreading a rumor after this many contacts with peers that already had it. */
const NEEDLESS_CONTACTS_MAX = 2

/** hearsay's algorithms, with rounds and a network that are slow enough to watch. */
export const INITIAL_SETTINGS: Settings = {
  ...PRESETS.defaults,
  delayMs: 250,
  jitterMs: 0,
  lossPercent: 0,
}

/** The option `flush`, unless the style has no choice or the same default. */
function flushOptionOf({ style, flush }: Settings): ClusterOptions['gossip'] {
  return canChooseFlush(style) && flush !== (style === 'lazy-push') ? { flush } : {}
}

/** The option that decides when a member stops gossiping a write. */
function rumorOptionOf({ style, hotRounds }: Settings): ClusterOptions['gossip'] {
  if (style === 'tree') return {}
  if (hotRounds > 0) return { rumor: { feedback: false, loss: 'counter', k: hotRounds } }
  if (style !== 'push-pull') return {}
  return { rumor: { feedback: true, loss: 'counter', k: NEEDLESS_CONTACTS_MAX } }
}

/** Returns the options of `Cluster.start` for these settings. Those of the network are injected faults instead. */
export function optionsOf(
  settings: Settings,
): Pick<ClusterOptions, 'gossip' | 'antiEntropy' | 'failureDetector'> {
  const { style, fanout, intervalMs, settleMs, model, threshold, heartbeatMs, verdict } = settings
  return {
    gossip: { style, fanout, intervalMs, ...flushOptionOf(settings), ...rumorOptionOf(settings) },
    ...(settleMs === PRESETS.defaults.settleMs ? {} : { antiEntropy: { settleMs } }),
    failureDetector: {
      model,
      threshold,
      heartbeatIntervalMs: heartbeatMs,
      ...(verdict === 'prompt' ? { probeRounds: 1, patienceMs: 100, lines: false } : {}),
    },
  }
}
