// How long calls that wait for a member go on after its process was killed, and what else ends with it.

import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { ask, MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { Fleet } from '../fleet.mjs'
import { summary } from './crash.mjs'

const MEMBER = nodeCommand(new URL('./waits-member.mjs', import.meta.url))
/** Waits so long before each kill: all lines are open then. */
const SETTLE_MS = 4_000
/** The victim is stopped for this time before it is killed, so that it cannot answer any more. */
const STOPPED_MS = 200
/** Longer than any call should wait. */
const TIMEOUT_MS = 30_000
/** Runs of the job that are looked at after a kill, one each second. */
const RUNS = 5

const now = () => performance.now()

/** The modules of the library in this folder, which may be one of an earlier version. */
export async function load(root) {
  const module = (path) => import(pathToFileURL(`${root}/dist/${path}`).href)
  const [{ Cluster }, { createAdapter }, { runCoordinator }] = await Promise.all([
    module('index.js'),
    module('integrations/socket-io.js'),
    module('integrations/node-cron.js'),
  ])
  return { Cluster, createAdapter, runCoordinator }
}

/** All that waits for `victim`, by what a user calls: each resolves when the wait is over. */
function waiting({ cluster, io }, victim, round) {
  const end = { timeoutMs: TIMEOUT_MS }
  const told = (emitter, event) => once(emitter, event, { signal: AbortSignal.timeout(TIMEOUT_MS) })
  const expired = async () => {
    for await (const { type, key } of cluster.state.watch('online/')) {
      if (type !== 'set' && key === `online/${victim}`) return
    }
  }
  const asked = async () => {
    for await (const answer of cluster.query('hello', round, end)) void answer
  }
  const ring = cluster.ring()
  const waits = {
    memberDied: told(cluster, 'memberDied'),
    request: cluster.request(victim, 'hello', round, end),
    query: asked(),
    send: cluster.send(victim, 'news', round, end),
    'broadcast().reached': cluster.broadcast('news', round).reached(end),
    claim: cluster.claim(`job ${round}`, end),
    'removal of ephemeral values': expired(),
    'hash ring update': told(ring, 'change').finally(() => ring.close()),
    'Socket.IO emitWithAck': io.timeout(TIMEOUT_MS).emitWithAck('hello', round),
    'Socket.IO fetchSockets': io.timeout(TIMEOUT_MS).fetchSockets(),
  }
  if (cluster.lock !== undefined) waits['lock failover'] = cluster.lock('its lock', () => {}, end)
  return waits
}

/**
 * Kills one of four members again and again.
 *
 * @param {{ root: string, kills: number, say: (text: string) => void }} plan `root`: folder of the built library
 * @returns for each wait the time in ms after the kill at which it ended; for a scheduled job how late its runs began
 */
export async function measure({ root, kills, say }) {
  const { Server } = await import('socket.io')
  const { io: connect } = await import('socket.io-client')
  const { Cluster, createAdapter } = await load(root)
  const cluster = await Cluster.start({ name: 'asker', seeds: [] })
  const io = new Server(0, { adapter: createAdapter(cluster) })
  const seed = cluster.self.address
  const fleet = new Fleet()
  const start = (name) => fleet.add(new MemberProcess(name, [...MEMBER, root, name, seed]))
  const others = ['b', 'c'].map(start)
  await fleet.all('loaded')
  /** @type {Record<string, number[]>} */
  const times = {}
  const note = (what, ms) => {
    times[what] = [...(times[what] ?? []), ms]
  }
  try {
    for (let round = 0; round < kills; round++) {
      const victim = `victim-${round}`
      const member = start(victim)
      const port = await member.call('port')
      const client = connect(`http://127.0.0.1:${port}`, { reconnection: false })
      await once(client, 'connect')
      await sleep(SETTLE_MS)
      member.child.kill('SIGSTOP')
      const waits = Object.entries(waiting({ cluster, io }, victim, round))
      await sleep(STOPPED_MS)
      const killed = now()
      const killedAt = Date.now()
      member.child.kill('SIGKILL')
      await Promise.all(
        waits.map(async ([what, wait]) => {
          // A call that ends with an error has ended as well.
          await wait.catch(() => {})
          note(what, now() - killed)
        }),
      )
      client.close()
      await sleep(Math.max(0, RUNS * 1_000 - (now() - killed)))
      const since = (await ask(others, 'runs')).flat().filter((run) => run.due > killedAt)
      note(
        'longest delay of the next five node-cron runs',
        Math.max(0, ...since.map((run) => run.at - run.due)),
      )
      say(`kill ${round + 1} of ${kills}`)
    }
    return Object.fromEntries(Object.entries(times).map(([what, each]) => [what, summary(each)]))
  } finally {
    await fleet.stop()
    io.close()
    await cluster.stop()
  }
}
