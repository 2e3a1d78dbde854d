import { existsSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { Cluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { responsivenessOf } from '../../ts/internals.ts'
import { PeerView } from '../../ts/members/peer-view.ts'
import { answer } from '../support/calls.mjs'

const cluster = await Cluster.start(JSON.parse(process.env.OPTIONS ?? '{}'))
await cluster.ready()
const view = responsivenessOf(cluster)
const sessions = process.env.WORKER ? undefined : new HearsaySessions(cluster)
if (sessions !== undefined) new HearsayStore(cluster).init({ windowMs: 600_000 })

function blockUntil(file: string): void {
  while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
}

cluster.respond('slow', () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 25))

answer({
  /** Counts the native thread's calls of this event loop while it is idle. */
  async pingsWhileIdle(ms: number) {
    let pings = 0
    const { handlePing } = PeerView.prototype
    PeerView.prototype.handlePing = function (this: PeerView) {
      pings++
      handlePing.call(this)
    }
    await sleep(ms)
    PeerView.prototype.handlePing = handlePing
    return pings
  },
  /** Holds one lock, and waits for another. */
  async takeLocks(held: string, awaited: string) {
    await cluster.namespace('jobs').lock(held)
    void cluster.lock(awaited, { timeoutMs: 600_000 })
    await cluster.lock('released', () => {})
  },
  episode: () => view.ownEpisode(),
  hasReplicated: (id: string) => cluster.namespace('express-session').state.has(`+${id}`),
  /** Blocks until the file exists, and returns what the member knows in its next statement. */
  resume(file: string) {
    const heard: unknown[] = []
    view.onResume((block) => heard.push(block))
    blockUntil(file)
    return { episode: view.ownEpisode(), heard }
  },
  /** Blocks until the file exists, and reads these sessions before the event loop turns. */
  readAfter(file: string, ids: string[]) {
    blockUntil(file)
    return Promise.all(ids.map((id) => sessions && promisify(sessions.get).call(sessions, id)))
  },
})
