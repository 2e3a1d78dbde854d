// A member that writes a key before each message, and sends the version. `SEED` is the address to join.
import { Cluster } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

const PATIENT = { timeoutMs: 60_000 }
const cluster = await Cluster.start({ seeds: [process.env.SEED ?? ''], logger: {} })

/** A large value replicates later than the message that follows it. */
const write = (): string => cluster.state.set('key', 'x'.repeat(20_000)).version

cluster.respond('write', write)
answer({
  ready: () => cluster.ready({ members: 2, ...PATIENT }).then(() => cluster.self.name),
  request: (to: string) => cluster.request(to, 'overwrite', write(), PATIENT),
  async query() {
    for await (const { error } of cluster.query('overwrite', write(), PATIENT)) if (error) throw error
  },
  send: (to: string) => cluster.send(to, 'overwrite', write(), PATIENT),
  broadcast: () => void cluster.broadcast('overwrite', write()),
})
