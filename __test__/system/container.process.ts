// A member for container.spec.ts.
import { readFileSync } from 'node:fs'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

let cluster: Cluster

answer({
  async start(options: ClusterOptions) {
    cluster = await Cluster.start({ ...options, logger: {} })
    await cluster.ready({ timeoutMs: 60_000 })
  },
  write(count: number, bytes: number) {
    const value = 'x'.repeat(bytes)
    for (let i = 0; i < count; i++) cluster.state.set(`key/${i}`, value)
  },
  /** Leaves keys all over the heap, so that the allocator cannot simply shrink it. */
  deleteNineOfTen(count: number) {
    for (let i = 0; i < count; i++) if (i % 10 !== 9) cluster.state.delete(`key/${i}`)
  },
  size: () => cluster.state.size,
  problems: () => cluster.health().problems.map(({ code }) => code),
  usedBytes: () => 1024 * Number(/RssAnon:\s+(\d+)/.exec(readFileSync('/proc/self/status', 'utf8'))?.[1]),
})
