// The members are stand-ins, because real ones would need a network address.
import test from 'ava'
import { startReachable } from '../../ts/cli/reachable.ts'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'

/** Returns what a command does whose seed on loopback has the address `peer`. A late seed joins after the start. */
async function stepsBeside(peer: string, options: ClusterOptions, isLate = false): Promise<string[]> {
  const steps: string[] = []
  const peers = isLate ? [] : [{ address: peer }]
  const untilJoined = async (): Promise<void> => void peers.push({ address: peer })
  Cluster.start = (async ({ bind }: { bind: string }) => {
    steps.push(bind)
    const self = { address: bind }
    return { self, members: () => [self, ...peers], leave: async () => steps.push('leave') }
  }) as never
  await startReachable({ seeds: ['127.0.0.1:7946'], ...options }, 0, isLate ? untilJoined : undefined)
  return steps
}

test('a command listens on all interfaces only beside a member that other machines can join', async (t) => {
  const keys = ['none']
  t.deepEqual(await stepsBeside('10.0.0.1:7946', { keys }), ['127.0.0.1:0', 'leave', '0.0.0.0:0'])
  t.deepEqual(await stepsBeside('127.0.0.1:7946', { keys }), ['127.0.0.1:0'])
  t.deepEqual(await stepsBeside('10.0.0.1:7946', {}), ['127.0.0.1:0'])
  t.deepEqual(await stepsBeside('10.0.0.1:7946', { keys, bind: '127.0.0.1:1' }), ['127.0.0.1:1'])
  t.deepEqual(await stepsBeside('10.0.0.1:7946', { keys }, true), ['127.0.0.1:0', 'leave', '0.0.0.0:0'])
  t.deepEqual(await stepsBeside('127.0.0.1:7946', { keys }, true), ['127.0.0.1:0'])
})
