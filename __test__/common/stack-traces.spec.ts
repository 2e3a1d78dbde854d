import test from 'ava'
import { Cluster } from '../../ts/index.js'

/** Each call that waits, and what makes it fail. */
const calls: Record<string, (cluster: Cluster) => Promise<unknown>> = {
  async waitFor(cluster) {
    await cluster.waitFor({ members: 9, timeoutMs: 1 })
  },
  async request(cluster) {
    await cluster.request(cluster.self.name, 'never', 1, { timeoutMs: 1 })
  },
  async aborted(cluster) {
    await cluster.request(cluster.self.name, 'never', 1, { signal: AbortSignal.timeout(1) })
  },
  async unanswered(cluster) {
    await cluster.request(cluster.self.name, 'none')
  },
  async spread(cluster) {
    cluster.state.set('k', 1)
    await cluster.state.spread('k', { others: 1, timeoutMs: 1 })
  },
  async flush(cluster) {
    await cluster.state.flush()
  },
  async join(cluster) {
    await cluster.join(['127.0.0.1:9'], { timeoutMs: 1 })
  },
  async start({ self }) {
    await Cluster.start({ bind: '192.0.2.1:1', name: self.name })
  },
}

test('the trace of a rejected call has the line that waits for it', async (t) => {
  const cluster = await Cluster.start()
  t.teardown(() => cluster.stop())
  cluster.respond('never', () => new Promise(() => {}))
  for (const [name, call] of Object.entries(calls)) {
    const error = await t.throwsAsync(call(cluster), undefined, name)
    t.regex(error?.stack ?? '', new RegExp(`async \\S*${name} .*traces\\.spec`), `${name}: ${error?.stack}`)
  }
})
