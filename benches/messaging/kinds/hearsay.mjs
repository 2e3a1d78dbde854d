// hearsay with default options. BENCH_LIBRARY is the directory of another build, and BENCH_KEY an encryption key.
import { pathToFileURL } from 'node:url'
import { codec } from '../payloads.mjs'

const { BENCH_LIBRARY: library, BENCH_KEY: key } = process.env
const entry = library ? pathToFileURL(`${library}/dist/index.js`).href : '../../../dist/index.js'
const { Cluster } = await import(entry)

export async function start({ name, where }) {
  const seeds = where === '' ? [] : [where]
  const cluster = await Cluster.start({ name, codec, seeds, ...(key ? { keys: [key] } : {}) })
  let sent
  return {
    where: cluster.self.address,
    full: (members) => cluster.waitFor({ members, timeoutMs: 60_000 }),
    subscribe: (take) => void cluster.subscribe('bench', (payload) => take(payload)),
    publish(payload) {
      sent = cluster.broadcast('bench', payload)
    },
    relieve: async () => {
      if (sent?.backlogged) await sent.drained()
    },
    respond: () => void cluster.respond('echo', (payload) => payload),
    request: (payload) => cluster.request('p1', 'echo', payload),
    set: (payload) => void cluster.state.set('key', payload),
    watch(take) {
      const changes = cluster.state.watch('key')
      void (async () => {
        for await (const { value } of changes) take(value)
      })()
    },
  }
}
