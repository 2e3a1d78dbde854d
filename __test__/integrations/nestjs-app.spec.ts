// Runs the calls of the NestJS guide in real applications. Decorators are applied as functions, because the
// tests compile without them.
import 'reflect-metadata'
import type { ServerResponse } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { Controller, type DynamicModule } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { Ctx, MessagePattern, Payload } from '@nestjs/microservices'
import { WebSocketGateway, WebSocketServer } from '@nestjs/websockets'
import test from 'ava'
import { firstValueFrom } from 'rxjs'
import { Server } from 'socket.io'
import { io } from 'socket.io-client'
import { installedVersion } from '../../ts/common/supported.ts'
import { Cluster, lazyCluster } from '../../ts/index.ts'
import { HearsayModule, type HearsayModuleOptions } from '../../ts/integrations/nestjs.ts'
import {
  HearsayClient,
  type HearsayContext,
  HearsayServer,
} from '../../ts/integrations/nestjs-microservices.ts'
import { HearsayIoAdapter } from '../../ts/integrations/nestjs-websockets.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'

const timeoutMs = 100_000
const QUIET = { logger: false, abortOnError: false, forceCloseConnections: true } as const
const members = await createSteadyCluster(3)
const [a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
extendLeases()
staggerTests()

test.after.always(() => members.stopAll())

const root = (metadata: Omit<DynamicModule, 'module'>) => ({ module: class App {}, ...metadata })

for (const [name, source] of Object.entries({ cluster: a, 'async function': async () => a })) {
  test(`HearsayIoAdapter(app, ${name}, { name }) connects a gateway with a namespace to other servers`, async (t) => {
    class Gateway {}
    WebSocketGateway({ namespace: 'chat' })(Gateway)
    WebSocketServer()(Gateway.prototype, 'server')
    const app = await NestFactory.create(root({ providers: [Gateway] }), QUIET)
    app.useWebSocketAdapter(new HearsayIoAdapter(app, source, { name }))
    await app.listen(0, '127.0.0.1')
    const client = io(`${await app.getUrl()}/chat`, { transports: ['websocket'], reconnection: false })
    const received: unknown[] = []
    client.on('said', (text) => received.push(text))
    await until(() => client.connected)

    const other = new Server({ adapter: createAdapter(b, { name, requestsTimeout: timeoutMs }) }).of('/chat')
    await until(async () => (await other.fetchSockets()).length === 1)
    other.emit('said', 'hello')
    await until(() => received.length)
    t.deepEqual(received, ['hello'])
    client.close()
    await other.adapter.close()
    await app.close()
  })
}

test('a HearsayClient in a provider selects a HearsayServer microservice by tags', async (t) => {
  for (const member of [b, c]) {
    class Service {
      where(data: string, context: HearsayContext): string[] {
        return [data, context.getSender(), member.self.name]
      }
    }
    const descriptor = Object.getOwnPropertyDescriptor(Service.prototype, 'where') as PropertyDescriptor
    Payload()(Service.prototype, 'where', 0)
    Ctx()(Service.prototype, 'where', 1)
    MessagePattern({ cmd: 'where' })(Service.prototype, 'where', descriptor)
    Controller()(Service)
    const service = await NestFactory.createMicroservice(root({ controllers: [Service] }), {
      ...QUIET,
      strategy: new HearsayServer(member),
    })
    t.teardown(() => service.close())
    await service.listen()
  }
  await c.updateTags({ role: 'billing' })
  await until(() => a.members({ tags: { role: 'billing' } }).length)
  const provider = {
    provide: HearsayClient,
    inject: [Cluster],
    useFactory: (cluster: Cluster) => new HearsayClient(cluster, { tags: { role: 'billing' }, timeoutMs }),
  }
  const providers = [provider, { provide: Cluster, useValue: a }]
  const client = (await NestFactory.createApplicationContext(root({ providers }), QUIET)).get(HearsayClient)
  for (let n = 0; n < 20; n++)
    t.deepEqual(await firstValueFrom(client.send({ cmd: 'where' }, 'data')), ['data', 'm0', 'm2'])
})

test('forRootAsync takes an async factory and delayMs, and requestHandler mounts in the application', async (t) => {
  const module = HearsayModule.forRootAsync({ useFactory: async () => ({ name: 'async' }), delayMs: 0 })
  const app = await NestFactory.create(root({ imports: [module] }), QUIET)
  const cluster = app.get(Cluster)
  app.use('/cluster', await cluster.requestHandler({ authorize: () => true }))
  await app.listen(0, '127.0.0.1')
  const response = await fetch(`${await app.getUrl()}/cluster/v1/state/limit`, {
    method: 'PUT',
    headers: { 'content-type': 'application/json' },
    body: '{"value":7}',
  })
  t.is(response.status, 200, await response.text())
  t.deepEqual([cluster.self.name, cluster.state.get('limit')], ['async', 7])
  await (app.close as (signal?: string) => Promise<void>)('SIGTERM')
  t.false(cluster.health().live)
})

test('the factory of forRootAsync can return a lazyCluster, which leaves with the application', async (t) => {
  const lazy = lazyCluster({ bind: '127.0.0.1:0' })
  const imports = [HearsayModule.forRootAsync({ useFactory: () => lazy })]
  const app = await NestFactory.createApplicationContext(root({ imports }), QUIET)
  const cluster = app.get(Cluster)
  t.is(cluster, await lazy())
  await app.close()
  t.false(cluster.health().live)

  // The next application gets a new member even if the leave reports lost writes.
  const reloaded = await NestFactory.createApplicationContext(root({ imports }), QUIET)
  const failing = reloaded.get(Cluster)
  failing.leave = () => failing.stop().then(() => Promise.reject(new Error('writes are lost')))
  await Promise.allSettled([reloaded.close()])
  t.not(await lazy(), failing)
  await lazy.leave()
})

/** Starts an application with an endless event stream and a shutdown hook. */
async function startApplication(options: HearsayModuleOptions, onApplicationShutdown: () => unknown) {
  const providers = [{ provide: 'hook', useValue: { onApplicationShutdown } }]
  const imports = [HearsayModule.forRoot({}, options)]
  const app = await NestFactory.create(root({ imports, providers }), { logger: false })
  app.use((_request: unknown, response: ServerResponse) => response.write('data: 1\n\n'))
  await app.listen(0, '127.0.0.1')
  const terminate = () => (app.close as (signal?: string) => Promise<void>)('SIGTERM')
  return { app, cluster: app.get(Cluster), terminate }
}

// NestJS 10 shuts an imported module down before the module that imports it.
const sinceNest11 = installedVersion(import.meta.url, '@nestjs/core')?.startsWith('10.') ? test.skip : test

for (const delayMs of [0, 1]) {
  sinceNest11(
    `with delayMs ${delayMs}, timeoutMs aborts an event stream but not a hook that uses the member`,
    async (t) => {
      let result: string | undefined
      const { app, cluster, terminate } = await startApplication({ delayMs, timeoutMs: 50 }, async () => {
        await sleep(300)
        result = await cluster.lock('cleanup', () => 'cleaned')
      })
      const stream = await fetch(await app.getUrl())
      await Promise.all([t.throwsAsync(stream.text()), terminate()])
      t.is(result, 'cleaned')
      t.false(cluster.health().live)
    },
  )
}

test('onApplicationShutdown runs after the node-cron jobs', async (t) => {
  const order: string[] = []
  const { app, cluster, terminate } = await startApplication({ delayMs: 0, timeoutMs }, () =>
    order.push('hook'),
  )
  const [coordinator, key] = [runCoordinator(cluster), 'backup:2030-01-31T03:00:00.000Z']
  t.true(await coordinator.shouldRun(key, 0))
  const terminated = terminate()
  await until(() => !app.getHttpServer().listening)
  await cluster.lock('backup', () => order.push('job'))
  await coordinator.onComplete(key)
  await terminated
  t.deepEqual(order, ['job', 'hook'])
})
