import { Latencies } from './latencies.ts'
import { Tracing } from './tracing.ts'

/** @internal The traces and latency histograms of one cluster's public calls. */
export class Telemetry {
  readonly tracing: Tracing = new Tracing()
  /**
   * Durations of `request` calls, labelled by topic. Requests in a namespace are labelled by the namespace
   * instead.
   */
  readonly requests: Latencies = new Latencies()
  /** Time that `lock` waited, by namespace. */
  readonly lockWaits: Latencies = new Latencies()
  /** Durations of `update` and `spread` calls, by namespace. */
  readonly updates: Latencies = new Latencies()
  readonly spreads: Latencies = new Latencies()
  readonly #name: () => string

  /** `name` returns the name of the member. */
  constructor(name: () => string) {
    this.#name = name
  }

  /**
   * Runs `act` as a traced `lock` or `update` call. `space` is the name of the call's namespace, or empty.
   */
  trace<T>(operation: 'lock' | 'update', space: string, act: () => T): T {
    if (!this.tracing.tracesCalls) return act()
    const [self, namespace] = [this.#name(), space || undefined]
    return this.tracing.call({ operation, self, namespace, topic: undefined, peer: undefined }, act)
  }
}
