// Tests the first lock of a cluster, which needs every seed that may be running.
import { once } from 'node:events'
import { connect } from 'node:net'
import test from 'ava'
import { Cluster } from '../../ts/index.js'
import { freeAddress } from '../support/ports.mjs'
import { extendLeases, startSteadyMember } from '../support/steady.js'
import { until } from '../support/until.js'

extendLeases()

const wait = { timeoutMs: 60_000 }

async function isListening(address: string): Promise<boolean> {
  const socket = connect(Number(address.split(':')[1]), '127.0.0.1')
  return once(socket, 'connect')
    .then(
      () => true,
      () => false,
    )
    .finally(() => socket.destroy())
}

test('a seed on this machine that has left does not delay the first lock', async (t) => {
  await using seed = await startSteadyMember({ bind: await freeAddress() })
  await using b = await startSteadyMember({ seeds: [seed.self.address] })
  await using c = await startSteadyMember({ seeds: [seed.self.address] })
  await Promise.all([b, c].map((member) => member.ready({ members: 3, ...wait })))
  await seed.leave()
  t.is(await b.lock('job', () => 'granted', wait), 'granted')
})

test('a worker that inherits a shared port counts as the seed at that port', async (t) => {
  const bind = await freeAddress()
  const options = { seeds: [bind], failureDetector: { patienceMs: 30_000 }, logger: {} }
  await using owner = await Cluster.start({ ...options, bind })
  await using heir = await Cluster.start({ ...options, bind })
  await using other = await Cluster.start(options)
  await Promise.all([heir, other].map((member) => member.ready({ members: 3, ...wait })))
  await owner.leave()
  await until(() => isListening(bind))
  t.is(await other.lock('job', () => 'granted', wait), 'granted')
})
