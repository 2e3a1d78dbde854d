// Integrations that carry messages, beside their host library's Redis implementation.
import { strictEqual } from 'node:assert'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'
import * as hocuspocus from '@hocuspocus/server'
import { Logger } from '@nestjs/common'
import { type ClientProxy, ClientRedis, type Server as NestServer, ServerRedis } from '@nestjs/microservices'
import { lastValueFrom } from 'rxjs'
import { Server, type ServerOptions } from 'socket.io'
import { io as connect } from 'socket.io-client'
import type { Cluster } from '../../ts/index.ts'
import { need } from '../messaging/kinds/need.mjs'
import { createAdapter, HearsayClient, HearsayDocuments, HearsayServer } from './library.ts'
import type { Contender, Task } from './measure.ts'
import { Arrivals, callEach, SERVERS, startMembers, startRedis, times } from './setup.ts'

const TEXT = 'x'.repeat(100)

Logger.overrideLogger(false)

/** One client and one service, because with Redis every service would handle each message. */
const nest = (call: 'send' | 'emit'): Task => ({
  title: `NestJS: ${call} N messages`,
  baseline: 'Transport.REDIS',
  size: 300,
  async open(size, resources) {
    const contenderOf = async (server: NestServer, client: ClientProxy): Promise<Contender> => {
      const events = new Arrivals()
      server.addHandler('echo', async (data) => data)
      server.addHandler('event', async () => events.add(), true)
      await new Promise((resolve) => resources.add(server, () => server.close()).listen(resolve))
      await resources.add(client, () => client.close()).connect()
      const send = async () => strictEqual(await lastValueFrom(client.send('echo', TEXT)), TEXT)
      const emit = () => lastValueFrom(client.emit('event', TEXT))
      if (call === 'send') return { run: () => callEach([client], size, send) }
      return { run: () => events.after(size, () => callEach([client], size, emit)) }
    }
    const { host, port } = await startRedis(resources)
    const [first, second] = (await startMembers(resources)) as [Cluster, Cluster]
    const redis = { host, port, enableAutoPipelining: true }
    return [
      await contenderOf(new HearsayServer(first), new HearsayClient(second)),
      await contenderOf(new ServerRedis(redis) as NestServer, new ClientRedis(redis) as ClientProxy),
    ]
  },
})

const EDITS = 1_000

const documents: Task = {
  title: 'Hocuspocus: 1,000 edits in N documents',
  baseline: 'extension-redis',
  size: 10,
  async open(size, resources) {
    const contenderOf = async (
      module: typeof hocuspocus,
      extensions: hocuspocus.Extension[],
    ): Promise<Contender> => {
      const characters = new Arrivals()
      const copies: hocuspocus.Document[] = []
      for (const extension of extensions) {
        const server = new module.Hocuspocus({
          extensions: [extension],
          quiet: true,
          debounce: 600_000,
          maxDebounce: 600_000,
        })
        resources.add(extension, () => extension.onDestroy?.({ instance: server }))
        await times(size, async (index) => {
          const document = (await server.openDirectConnection(`document-${index}`))
            .document as hocuspocus.Document
          let length = 0
          document.on('update', () => {
            for (; length < document.getText().length; length++) characters.add()
          })
          copies.push(document)
        })
      }
      resources.add(copies, async () => {
        // The Redis extension still exchanges sync messages, and fails if it closes meanwhile.
        await sleep(1_000)
        for (const document of copies) document.destroy()
        await sleep(1_000)
      })
      const edit = (document: hocuspocus.Document): Promise<void> => {
        document.transact(() => document.getText().insert(0, 'x'), { source: 'local' })
        return setImmediate()
      }
      return { run: () => characters.after(EDITS * SERVERS, () => callEach(copies, EDITS, edit)) }
    }
    const { host, port, clients } = await startRedis(resources)
    const members = await startMembers(resources)
    const { Redis } = need('@hocuspocus/extension-redis')
    return [
      await contenderOf(
        hocuspocus,
        members.map((member) => new HearsayDocuments(member, hocuspocus)),
      ),
      await contenderOf(
        need('@hocuspocus/server'),
        clients.map(() => new Redis({ host, port, options: { enableAutoPipelining: true } })),
      ),
    ]
  },
}

const recovery: Task = {
  title: 'Socket.IO: emit N packets with recovery',
  baseline: 'redis-streams-adapter',
  size: 300,
  async open(size, resources) {
    const contenderOf = async (adapters: ServerOptions['adapter'][]): Promise<Contender> => {
      const packets = new Arrivals()
      const servers: Server[] = []
      for (const adapter of adapters) {
        const http = createServer().listen(0, '127.0.0.1')
        await once(http, 'listening')
        const server = resources.add(new Server(http, { adapter, connectionStateRecovery: {} }), (io) =>
          io.close(),
        )
        const url = `http://127.0.0.1:${(http.address() as AddressInfo).port}`
        const client = resources.add(connect(url, { transports: ['websocket'] }), (socket) => socket.close())
        await new Promise<void>((resolve) => client.on('text', packets.add).once('connect', resolve))
        servers.push(server)
      }
      const emit = (server: Server): Promise<void> => {
        server.emit('text', TEXT)
        return setImmediate()
      }
      return { run: () => packets.after(size * SERVERS, () => callEach(servers, size, emit)) }
    }
    const { clients } = await startRedis(resources)
    const members = await startMembers(resources)
    const streams = need('@socket.io/redis-streams-adapter')
    return [
      await contenderOf(members.map((member) => createAdapter(member) as never)),
      await contenderOf(clients.map((client) => streams.createAdapter(client))),
    ]
  },
}

export const TASKS: Record<string, Task> = {
  'nest-send': nest('send'),
  'nest-emit': nest('emit'),
  hocuspocus: documents,
  recovery,
}
