import { Cluster } from '../../ts/index.js'
import { serve } from '../support/process.js'

const cluster = await Cluster.start(JSON.parse(process.env.OPTIONS ?? '{}'))
await cluster.ready()
serve({
  claim: (key: string) => cluster.claim(key, { timeoutMs: 60_000 }),
})
