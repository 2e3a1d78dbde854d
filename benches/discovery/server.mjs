// An HTTP server that is both a member of hearsay and a service in Consul. Its arguments are the seed and Consul's URL.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { answer } from '../../__test__/support/calls.mjs'
import { Cluster } from '../../dist/index.js'
import { deregister, register } from './consul.mjs'

const [seed, consulUrl] = process.argv.slice(2)
const server = createServer((_request, response) => response.end())
await once(server.listen(0, '127.0.0.1'), 'listening')

const cluster = await Cluster.start({ seeds: [seed], tags: { role: 'orders' }, logger: {} })
const { name } = cluster.self
await register(consulUrl, name, server.address().port)

answer({
  name: () => name,
  drain() {
    void cluster.shutdown({ server })
    return deregister(consulUrl, name)
  },
})
