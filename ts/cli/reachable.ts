import { Cluster } from '../cluster.js'
import { isLoopbackRejection } from '../members/loopback.js'
import type { ClusterOptions } from '../options/options.js'

/** The host to bind for these seeds: loopback if all are on loopback, and IPv6 if any of them needs it. */
function hostFor(seeds: readonly string[]): string {
  if (seeds.every((seed) => /^(?:127\.|localhost:)/.test(seed))) return '127.0.0.1'
  if (seeds.every((seed) => seed.startsWith('[::1]:'))) return '[::1]'
  return wildcardFor(seeds)
}

const wildcardFor = (seeds: readonly string[]): string =>
  seeds.some((seed) => seed.startsWith('[')) ? '[::]' : '0.0.0.0'

/**
 * Starts a member that its cluster can reach. Unless `options` has `bind`, the member listens on `port`: on
 * loopback if the whole cluster runs on this machine, and otherwise on all interfaces.
 */
export async function startReachable(options: ClusterOptions, port: number): Promise<Cluster> {
  if (options.bind !== undefined) return await Cluster.start(options)
  const seeds = Array.isArray(options.seeds) ? options.seeds : []
  try {
    return await Cluster.start({ ...options, bind: `${hostFor(seeds)}:${port}` })
  } catch (error) {
    if (!isLoopbackRejection(error)) throw error
    return await Cluster.start({ ...options, bind: `${wildcardFor(seeds)}:${port}` })
  }
}
