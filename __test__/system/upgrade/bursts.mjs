// Bursts of writes in a cluster with older members.
import { until } from '../../support/until.mjs'

/** More than a writer queues for datagrams, so that a mixed cluster needs anti-entropy for the rest. */
const KEYS = 6_000
const TIMEOUT_MS = 60_000

/**
 * Lets the first and the last member rewrite many keys each, and waits until all members have them.
 *
 * @param {{ cluster: any }[]} members
 * @param {number} step
 */
export async function tryBursts(members, step) {
  const keys = []
  for (const [writer, { cluster }] of [members[0], members.at(-1)].entries()) {
    for (let i = 0; i < KEYS; i++) {
      keys.push(`burst/${writer}/${i}`)
      cluster.state.set(`burst/${writer}/${i}`, step)
    }
  }
  for (const { cluster } of members) {
    const hasAll = async () => keys.every((key) => cluster.state.get(key) === step)
    await until(`the keys of burst ${step} at ${cluster.self.name}`, TIMEOUT_MS, hasAll, 100)
  }
}
