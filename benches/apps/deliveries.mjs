import { now } from '../processes.mjs'

/** Measures how long messages take to reach another process. */
export class Deliveries {
  /** @type {number[]} */
  #times = []

  /**
   * Records that a message has arrived through the process `receiver`, unless that process has sent it.
   *
   * @param {string} receiver
   * @param {import('./workloads.mjs').Stamp} stamp
   */
  add(receiver, { from, at }) {
    if (from !== receiver) this.#times.push(now() - at)
  }

  /** Returns the latencies since the last call, in ms. */
  take() {
    return this.#times.splice(0)
  }
}
