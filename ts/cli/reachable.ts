import { Cluster } from '../cluster.ts'
import { isLoopbackRejection } from '../members/loopback.ts'
import { isLoopback } from '../options/check.ts'
import type { ClusterOptions } from '../options/options.ts'

/** The host to bind for these seeds: loopback if all are on loopback, and IPv6 if any of them needs it. */
function hostFor(seeds: readonly string[]): string {
  if (seeds.every((seed) => /^(?:127\.|localhost:)/.test(seed))) return '127.0.0.1'
  if (seeds.every((seed) => seed.startsWith('[::1]:'))) return '[::1]'
  return wildcardFor(seeds)
}

const wildcardFor = (seeds: readonly string[]): string =>
  seeds.some((seed) => seed.startsWith('[')) ? '[::]' : '0.0.0.0'

/** Another machine can join a peer with a network address at any time, and a member on loopback must then leave. */
const mayBeExpelled = (cluster: Cluster): boolean =>
  isLoopback(cluster.self.address) && cluster.members().some(({ address }) => !isLoopback(address))

/**
 * Starts a member that its cluster can reach. Unless `options` has `bind`, the member listens on `port`: on
 * loopback if the whole cluster does, and otherwise on all interfaces.
 *
 * `untilJoined` can wait for a seed that starts later, whose address then counts too.
 */
export async function startReachable(
  options: ClusterOptions,
  port: number,
  untilJoined?: (cluster: Cluster) => Promise<void>,
): Promise<Cluster> {
  const startAt = async (bind: string): Promise<Cluster> => {
    const cluster = await Cluster.start({ ...options, bind })
    await untilJoined?.(cluster).catch(async (error: unknown) => {
      await cluster.leave()
      throw error
    })
    return cluster
  }
  if (options.bind !== undefined) return await startAt(options.bind)
  const seeds = Array.isArray(options.seeds) ? options.seeds : []
  try {
    const cluster = await startAt(`${hostFor(seeds)}:${port}`)
    // Without `keys`, a member may not listen on all interfaces.
    if (options.keys === undefined || !mayBeExpelled(cluster)) return cluster
    await cluster.leave()
  } catch (error) {
    if (!isLoopbackRejection(error)) throw error
  }
  return await startAt(`${wildcardFor(seeds)}:${port}`)
}
