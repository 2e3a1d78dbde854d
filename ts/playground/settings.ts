import type { ClusterOptions } from '../options/options.js'
import { PRESETS, type Settings } from './model.js'

/** hearsay's algorithms, with rounds and a network that are slow enough to watch. */
export const INITIAL_SETTINGS: Settings = {
  ...PRESETS.defaults,
  intervalMs: 400,
  delayMs: 250,
  lossPercent: 0,
}

/** Returns the options of `Cluster.start` for these settings. Delay and loss are injected faults instead. */
export function optionsOf(settings: Settings): Pick<ClusterOptions, 'gossip' | 'failureDetector'> {
  const { mode, fanout, intervalMs, model, threshold, heartbeatMs, verdict } = settings
  return {
    gossip: {
      mode: mode === 'tree' ? 'push-pull' : mode,
      fanout,
      intervalMs,
      // Pure rounds turn off the relay tree, and make the other modes comparable with the literature.
      ...(mode === 'tree' ? {} : { flush: false }),
      ...(mode === 'push-pull' ? { rumor: { feedback: true, loss: 'counter', k: 2 } } : {}),
    },
    failureDetector: {
      model,
      threshold,
      heartbeatIntervalMs: heartbeatMs,
      ...(verdict === 'prompt' ? { probeRounds: 1, patienceMs: 100, lines: false } : {}),
    },
  }
}
