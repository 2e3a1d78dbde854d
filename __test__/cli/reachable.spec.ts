// The members are stand-ins, because real ones would need a network address.
import test from 'ava'
import { startReachable } from '../../ts/cli/reachable.js'
import { Cluster, type ClusterOptions } from '../../ts/index.js'

/** Returns what a command does whose seed on loopback has the address `peer`. */
async function stepsBeside(peer: string, options: ClusterOptions): Promise<string[]> {
  const steps: string[] = []
  Cluster.start = (async ({ bind }: { bind: string }) => {
    steps.push(bind)
    const self = { address: bind }
    return { self, members: () => [self, { address: peer }], leave: async () => steps.push('leave') }
  }) as never
  await startReachable({ seeds: ['127.0.0.1:7946'], ...options }, 0)
  return steps
}

test('a command listens on all interfaces only beside a member that other machines can join', async (t) => {
  const keys = ['none']
  t.deepEqual(await stepsBeside('10.0.0.1:7946', { keys }), ['127.0.0.1:0', 'leave', '0.0.0.0:0'])
  t.deepEqual(await stepsBeside('127.0.0.1:7946', { keys }), ['127.0.0.1:0'])
  t.deepEqual(await stepsBeside('10.0.0.1:7946', {}), ['127.0.0.1:0'])
  t.deepEqual(await stepsBeside('10.0.0.1:7946', { keys, bind: '127.0.0.1:1' }), ['127.0.0.1:1'])
})
