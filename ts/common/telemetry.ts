import { Latencies } from './latencies.js'
import { Tracing } from './tracing.js'

/** The telemetry of each cluster, for `hearsay/opentelemetry`. */
export const telemetryOf: WeakMap<object, Telemetry> = new WeakMap()

/** What the parts of one cluster record about the user's calls. */
export class Telemetry {
  readonly tracing: Tracing = new Tracing()
  /** Duration of `request`, by topic; in a namespace by the name of the namespace. */
  readonly requests: Latencies = new Latencies()
  /** Time that `lock` waited, by namespace. */
  readonly lockWaits: Latencies = new Latencies()

  constructor(cluster: object) {
    telemetryOf.set(cluster, this)
  }
}
