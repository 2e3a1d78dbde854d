// The choice between the stream and datagrams for requests about claims, in virtual time.
import '../support/virtual-time.ts'
import test from 'ava'
import { RoundTrips } from '../../ts/common/round-trips.ts'
import { isAnything } from '../../ts/common/shapes.ts'
import type { WaitOptions } from '../../ts/common/wait.ts'
import { ClaimRequests } from '../../ts/coordination/claim/requests.ts'
import { PeerRoutes, type RoutesHost } from '../../ts/coordination/peer-routes/index.ts'
import { isConnectionless } from '../../ts/messages/connectionless.ts'
import { Loop } from '../support/virtual-time.ts'

type Way = 'stream' | 'datagram'

/** Sends one request a second to each member. Returns how often each got one on the stream. */
async function countStreamRequests(
  seconds: number,
  latencyMs: (member: string, way: Way, second: number) => number,
  roundTripMs = 0,
): Promise<Record<string, number>> {
  const loop = new Loop(1)
  const counts: Record<string, number> = { faulty: 0, healthy: 0 }
  const request = (member: string, _topic: string, _payload: unknown, _shape: unknown, wait: WaitOptions) => {
    const way = isConnectionless(wait) ? 'datagram' : 'stream'
    if (way === 'stream') counts[member] = (counts[member] ?? 0) + 1
    return new Promise((resolve) => loop.at(latencyMs(member, way, loop.time / 1_000), () => resolve('yes')))
  }
  const inbound = { request } as unknown as RoutesHost['inbound']
  const roundTrips = new RoundTrips(() => roundTripMs)
  const routes = new PeerRoutes({ name: 'self', inbound, roundTrips, relays: () => [] })
  const requests = new ClaimRequests(routes, inbound)
  for (let second = 0; second < seconds; second++) {
    for (const member of Object.keys(counts)) void requests.send(member, {}, isAnything, { timeoutMs: 5_000 })
    await loop.run(1_000)
  }
  return counts
}

test.serial('a member without TCP delays one request a minute, at any distance', async (t) => {
  for (const roundTripMs of [1, 150, 300]) {
    const latencyMs = (member: string, way: Way): number =>
      member === 'faulty' && way === 'stream' ? 500 + roundTripMs : 1.5 * roundTripMs
    const counts = await countStreamRequests(150, latencyMs, roundTripMs)
    t.deepEqual(counts, { faulty: 3, healthy: 150 }, `${roundTripMs} ms`)
  }
})

test.serial('a member that was only busy gets its requests on the stream again', async (t) => {
  const counts = await countStreamRequests(150, (member, _, second) =>
    member === 'faulty' && second < 1 ? 900 : 1,
  )
  t.deepEqual(counts, { faulty: 91, healthy: 150 })
})
