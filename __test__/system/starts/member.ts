// One worker, with default options. Its seed function reads the same file as the resolver.
import { readFileSync } from 'node:fs'
import { Cluster, type ClusterOptions } from 'hearsay'
import { answer } from '../../support/calls.mjs'

let cluster: Cluster

function registeredSeeds(): string[] {
  const ips = readFileSync('/etc/hosts', 'utf8').match(/^\S+(?= seeds\.internal$)/gm)
  if (ips === null) throw new Error('the registry is unreachable')
  return ips.map((ip) => `${ip}:7946`)
}

function refused(error: { code?: string }): false {
  if (!/^ERR_HEARSAY_(TIMEOUT|NO_QUORUM)$/.test(error.code ?? '')) throw error
  return false
}

answer({
  async start(options: ClusterOptions) {
    cluster = await Cluster.start({ ...options, seeds: options.seeds ?? registeredSeeds, logger: {} })
  },
  ready: (members: number, timeoutMs: number) =>
    cluster.ready({ members, timeoutMs }).then(() => true, refused),
  lock: (timeoutMs: number) => cluster.lock('invoice', { timeoutMs }).then(() => true, refused),
  // Without the quorum, so that rows without locks have no voters.
  claim: (timeoutMs: number) => cluster.claim('report', { minMembers: 1, timeoutMs }).catch(refused),
  order: (timeoutMs: number) =>
    cluster.state.update('orders', (last) => Number(last ?? 0) + 1, { timeoutMs }),
  health: () => cluster.health(),
  leave: () => cluster.leave(),
})
