// An MQTT broker whose clients hear what is published on any broker.
import { once } from 'node:events'
import { createServer } from 'node:net'
import { Aedes } from 'aedes'
import { Cluster } from 'hearsay'
import { HearsayEmitter, HearsayPersistence } from 'hearsay/mqemitter'
import { ready, seeds } from '../processes.mjs'

const cluster = await Cluster.start({ seeds: seeds() })
const broker = await Aedes.createBroker({
  mq: new HearsayEmitter(cluster, { concurrency: 100 }),
  persistence: new HearsayPersistence(cluster, { quota: { entriesMax: 1_000_000, bytesMax: 1_000_000_000 } }),
})

const server = createServer(broker.handle)
server.listen(0, '127.0.0.1')
await once(server, 'listening')
ready('mqtt', server, cluster)
