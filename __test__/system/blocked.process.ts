import { Cluster } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

const cluster = await Cluster.start(JSON.parse(process.env.OPTIONS ?? '{}'))
await cluster.ready()
answer({
  claim: (key: string) => cluster.claim(key, { timeoutMs: 60_000 }),
})
