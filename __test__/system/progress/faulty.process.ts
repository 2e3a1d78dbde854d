// The faulty member. It has its own process, so that it can be frozen or blocked.
import { nativeOf } from '../../../ts/addon/natives.ts'
import { Cluster, type ClusterOptions } from '../../../ts/index.ts'
import { faults } from '../../../ts/testing.ts'
import { answer } from '../../support/calls.mjs'
import { Workload } from './workload.ts'

let cluster: Cluster
let workload: Workload

answer({
  async start(options: ClusterOptions) {
    cluster = await Cluster.start(options)
  },
  bootstrap: () => cluster.lock('first', () => {}, { timeoutMs: 60_000 }),
  work(keys: string[]) {
    workload = new Workload(cluster, keys)
  },
  log: () => workload.log,
  isFull: () => cluster.health().problems.some(({ code }) => code === 'store-full'),
  loss: (outgoing: number, incoming: number) => nativeOf(cluster).faultLoss(outgoing, incoming),
  cut: (addresses: string[]) => faults(cluster).cut(addresses),
  delay: (ms: number) => faults(cluster).delay(ms),
  heal: () => faults(cluster).heal(),
})
