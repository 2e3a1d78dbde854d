// A member whose wall clock the parent can move. Its options are the argument, as JSON.
import { Cluster } from '../../../../ts/index.ts'

const cluster = await Cluster.start({ ...JSON.parse(process.argv[2] as string), logger: {} })
await cluster.ready({ timeoutMs: 100_000 })
setInterval(() => process.send?.({ address: cluster.self.address, keys: cluster.state.keys() }), 50)
process.on('disconnect', () => process.exit(0))
