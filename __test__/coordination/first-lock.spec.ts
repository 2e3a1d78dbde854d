// Tests the first lock of a cluster, which needs every seed that may be running.
import { once } from 'node:events'
import { connect } from 'node:net'
import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { freeAddress } from '../support/ports.mjs'
import { extendLeases, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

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

const keys = (fill: number): Buffer[] => [Buffer.alloc(32, fill)]

for (const [what, ofStranger, ofMembers, cause] of [
  ['another label', { cluster: 'blue' }, {}, 'runs with another `cluster` label'],
  ['other keys', { keys: keys(1) }, { keys: keys(2) }, 'rejects this member: it has other `keys`'],
] as const) {
  test(`the first lock names a seed with ${what}, and is granted once that seed is removed`, async (t) => {
    await using stranger = await Cluster.start({ ...ofStranger, logger: {} })
    const own = [await freeAddress(), await freeAddress()]
    let seeds = own
    const start = (bind: string) => startSteadyMember({ ...ofMembers, bind, seeds: () => seeds, logger: {} })
    await using first = await startSteadyMember({ ...ofMembers, bind: own[0], logger: {} })
    seeds = [...own, stranger.self.address]
    await using second = await start(own[1] as string)
    await first.waitFor({ members: 2, ...wait })
    let refusal = ''
    await until(async () => {
      refusal = await second
        .lock('job', () => 'granted', { timeoutMs: 2_000 })
        .catch(({ message }) => message)
      return refusal === 'granted' || refusal.includes(`${stranger.self.address} (${cause}`)
    })
    t.regex(refusal, /; remove them from seeds, or correct these options/)
    await second.leave()
    seeds = own
    await using restarted = await start(own[1] as string)
    t.is(await restarted.lock('job', () => 'granted', wait), 'granted')
  })
}
