import { Agent, get } from 'node:http'
import type { INestApplicationContext } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import type { ReadPacket } from '@nestjs/microservices'
import test from 'ava'
import {
  firstValueFrom,
  interval,
  lastValueFrom,
  map,
  Observable,
  of,
  take,
  tap,
  throwError,
  toArray,
} from 'rxjs'
import { Cluster, type HearsayError } from '../../ts/index.ts'
import { values } from '../../ts/integrations/common/values.ts'
import { HearsayModule } from '../../ts/integrations/nestjs.ts'
import {
  HearsayClient,
  type HearsayContext,
  HearsayServer,
  type ServerOptions,
} from '../../ts/integrations/nestjs-microservices.ts'
import { roundTripsOf } from '../../ts/internals.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, OUTLASTS_STALL_MS, PATIENT } from '../support/steady.ts'
import { countCalls } from '../support/turns.ts'
import { until } from '../support/until.ts'

/** Starts a microservice in the way that NestJS does. */
async function serve(
  cluster: Cluster,
  handlers: Record<string, (data: never, context: HearsayContext) => unknown>,
  events: Record<string, (data: never, context: HearsayContext) => unknown> = {},
  options: ServerOptions = {},
): Promise<HearsayServer> {
  const server = new HearsayServer(cluster, options)
  for (const [pattern, handler] of Object.entries(handlers)) server.addHandler(pattern, handler as never)
  for (const [pattern, handler] of Object.entries(events)) server.addHandler(pattern, handler as never, true)
  await new Promise<void>((resolve, reject) => server.listen((error) => (error ? reject(error) : resolve())))
  return server
}

staggerTests()

test('HearsayModule starts a member, injects it into providers, and leaves when the application closes', async (t) => {
  await using other = await Cluster.start({ profile: 'local' })
  const settings = { provide: 'SEEDS', useValue: [other.self.address] }
  const options = HearsayModule.forRootAsync({
    imports: [{ module: class Settings {}, providers: [settings], exports: ['SEEDS'] }],
    inject: ['SEEDS'],
    useFactory: (seeds: string[]) => ({ profile: 'local', seeds, joinTimeoutMs: PATIENT.timeoutMs }),
  })
  const size = { provide: 'SIZE', inject: [Cluster], useFactory: (cluster: Cluster) => cluster.size }
  const app = await NestFactory.createApplicationContext(
    { module: class App {}, imports: [options], providers: [size] },
    { logger: false },
  )
  t.is(app.get('SIZE'), 2)
  const { name } = app.get(Cluster).self
  t.is(other.member(name)?.liveness, 'alive')
  await app.close()
  await until(() => other.member(name)?.liveness === 'left')
})

test('after a signal, readiness fails for delayMs before the servers close', async (t) => {
  await using other = await Cluster.start({ profile: 'local' })
  const seen: unknown[] = []
  const start = async (delayMs: number): Promise<INestApplicationContext> => {
    const module = HearsayModule.forRoot({ profile: 'local', seeds: [other.self.address] }, { delayMs })
    return NestFactory.createApplicationContext(
      { module: class App {}, imports: [module] },
      { logger: false },
    )
  }
  const app = await start(200)
  const cluster = app.get(Cluster)
  await cluster.ready()
  t.true(cluster.health().ready)
  // NestJS calls `dispose` between the shutdown hooks, to close the servers.
  Object.assign(app, { dispose: async () => void seen.push(cluster.health().ready, cluster.health().live) })
  const began = performance.now()
  const closed = (app.close as (signal?: string) => Promise<void>)('SIGTERM')
  await until(() => !cluster.health().ready)
  t.deepEqual(seen, [], 'the servers are open until load balancers have noticed')
  await closed
  t.true(performance.now() - began >= 199)
  t.deepEqual(seen, [false, true], 'the member leaves after the servers have closed')
  t.false(cluster.health().live)

  // If the application has called `shutdown` itself, `close` skips this delay, which would outlast the test.
  const both = await start(600_000)
  const member = both.get(Cluster)
  await member.shutdown({ delayMs: 0 })
  await (both.close as (signal?: string) => Promise<void>)('SIGTERM')
  t.false(member.health().live)
})

test('during the shutdown delay, responses close keep-alive connections', async (t) => {
  const module = HearsayModule.forRoot({ profile: 'local' }, { delayMs: OUTLASTS_STALL_MS })
  const app = await NestFactory.create({ module: class App {}, imports: [module] }, { logger: false })
  await app.listen(0, '127.0.0.1')
  const { port } = app.getHttpServer().address()
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  const request = (): Promise<string | undefined> =>
    new Promise((resolve, reject) => {
      get({ host: '127.0.0.1', port, agent }, (answer) => {
        answer.resume().on('end', () => resolve(answer.headers.connection))
      }).on('error', reject)
    })
  t.is(await request(), 'keep-alive')
  const cluster = app.get(Cluster)
  const closed = (app.close as (signal?: string) => Promise<void>)('SIGTERM')
  await until(() => !cluster.health().ready)
  t.is(await request(), 'close')
  await closed
})

test('one matching service handles a message, and all of them handle an event', async (t) => {
  await using tc = await createSteadyCluster(4)
  const [a, b, c, d] = tc.clusters as [Cluster, Cluster, Cluster, Cluster]
  const ran: string[] = []
  const handled: string[] = []
  for (const cluster of [a, b]) {
    const sum = async (numbers: number[], context: HearsayContext): Promise<object> => {
      ran.push(cluster.self.name)
      return { sum: numbers.reduce((x, y) => x + y), by: context.getSender(), for: context.getPattern() }
    }
    await serve(
      cluster,
      { sum },
      { created: (id: number) => void handled.push(`${cluster.self.name} ${id}`) },
    )
  }
  await serve(c, { other: () => t.fail() })
  const client = new HearsayClient(d)
  const results = await Promise.all(
    [...Array(40).keys()].map((n) => firstValueFrom(client.send('sum', [n, 1]))),
  )
  t.deepEqual(results[7], { sum: 8, by: d.self.name, for: 'sum' })
  t.is(ran.length, 40)
  t.deepEqual([...new Set(ran)].sort(), [a.self.name, b.self.name])
  const emitted = client.emit('created', 7)
  // Subscribe late, as NestJS does when a controller returns the observable.
  for (let i = 0; i < 50; i++) await null
  t.is(await lastValueFrom(emitted), undefined)
  await until(() => handled.length >= 2)
  t.deepEqual(handled.sort(), [`${a.self.name} 7`, `${b.self.name} 7`].sort())
})

test('send() streams the values and errors of an observable, and unsubscribing cancels it', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  let ended = 0
  let silent = 0
  const counting = interval(5).pipe(map((n) => ({ n })))
  const server = await serve(a, {
    three: () => counting.pipe(take(3)),
    none: () => of(),
    nothing: async () => undefined,
    endless: () =>
      new Observable<{ n: number }>((reader) => {
        const counted = counting.subscribe(reader)
        return () => {
          ended++
          counted.unsubscribe()
        }
      }),
    silent: () => new Observable(() => () => silent++),
    wrong: () => throwError(() => ({ status: 'error', message: 'no such post' })),
    thrown: async () => {
      throw new Error('broken')
    },
  })
  const client = new HearsayClient(b)
  const all = (pattern: string): Promise<unknown[]> => lastValueFrom(client.send(pattern, {}).pipe(toArray()))
  t.deepEqual(await all('three'), [{ n: 0 }, { n: 1 }, { n: 2 }])
  t.deepEqual(await all('none'), [])
  t.deepEqual(await all('nothing'), [])
  t.deepEqual(
    await lastValueFrom(client.send('endless', {}).pipe(take(4), toArray())),
    [0, 1, 2, 3].map((n) => ({ n })),
  )
  await until(() => ended !== 0)
  const impatient = new HearsayClient(b, { timeoutMs: 1_000 })
  await t.throwsAsync(firstValueFrom(impatient.send('silent', {})), { code: 'ERR_HEARSAY_TIMEOUT' })
  await until(() => silent !== 0)
  t.deepEqual(await t.throwsAsync(all('wrong'), { any: true }), {
    status: 'error',
    message: 'no such post',
  } as never)
  await t.throwsAsync(all('thrown'), { code: 'ERR_HEARSAY_RESPONDER', message: 'broken' })
  server.close()
  // Without a second attempt at a member, the timeout cannot expire during one.
  roundTripsOf(b).delayMs = () => PATIENT.timeoutMs
  const hasty = new HearsayClient(b, { timeoutMs: OUTLASTS_STALL_MS })
  await t.throwsAsync(firstValueFrom(hasty.send({ cmd: 'three' }, {})), { code: 'ERR_HEARSAY_BUSY' })
})

test.serial('a message that is answered aborts no signal, because each abort creates an error', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [service, caller] = tc.clusters as [Cluster, Cluster]
  await serve(service, { echo: async (data) => data })
  const client = new HearsayClient(caller, PATIENT)
  await firstValueFrom(client.send('echo', 'connect'))
  const { abort } = AbortController.prototype
  t.teardown(() => Object.assign(AbortController.prototype, { abort }))
  const aborts = countCalls(AbortController.prototype, 'abort')
  for (let n = 0; n < 20; n++) t.is(await firstValueFrom(client.send('echo', n)), n)
  t.is(aborts(), 0)
})

test('close() rejects new messages and waits for running handlers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const running: ((value: string) => void)[] = []
  const server = await serve(a, { slow: () => new Promise((finish) => running.push(finish)) })
  const answer = firstValueFrom(new HearsayClient(b).send('slow', {}))
  await until(() => running.length > 0)
  const closed = server.close()
  const rejected = firstValueFrom(new HearsayClient(b, { timeoutMs: 3_000 }).send('slow', {}))
  // The client retries until its timeout, which on a busy machine can expire during an attempt.
  const { code } = await t.throwsAsync<HearsayError>(rejected)
  t.regex(code, /^ERR_HEARSAY_(BUSY|TIMEOUT)$/)
  running[0]?.('done')
  await closed
  t.is(await answer, 'done')
  t.is(running.length, 1)

  // An observable that outlasts the grace period fails, instead of appearing complete.
  const hasty = await serve(a, { endless: () => interval(5) }, {}, { gracePeriod: 0 })
  const [got, whole] = [new Set(), new HearsayClient(b).send('endless', {})]
  const ended = lastValueFrom(whole.pipe(tap((n) => got.add(n))))
  await until(() => got.size > 0)
  await hasty.close()
  await t.throwsAsync(ended, { any: true })
})

// Early versions of NestJS lack these hooks.
const withDispatchHook = 'setOnDispatchHook' in HearsayClient.prototype ? test : test.skip
const withProcessingHooks = 'setOnProcessingStartHook' in HearsayServer.prototype ? test : test.skip

withDispatchHook('handlers receive the metadata that a client hook adds', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  await serve(cluster, { trace: async (_: unknown, context: HearsayContext) => context.getMetadata() })
  const client = new HearsayClient(cluster)
  client.setOnDispatchHook((packet: ReadPacket) => Object.assign(packet, { metadata: { trace: '7' } }))
  t.deepEqual(await firstValueFrom(client.send('trace', {})), { trace: '7' })
})

withProcessingHooks('the NestJS processing hooks run around a message handler', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const calls: string[] = []
  const server = await serve(cluster, {
    two: () => of(1, 2).pipe(tap(() => calls.push('value'))),
    fails: () => Promise.reject(new Error('no')),
  })
  server.setOnProcessingStartHook((_transport, context, run) => {
    calls.push(`start ${(context as HearsayContext).getPattern()}`)
    return run()
  })
  server.setOnProcessingEndHook(() => void calls.push('end'))
  const client = new HearsayClient(cluster)
  t.is(await lastValueFrom(client.send('two', 0)), 2)
  await t.throwsAsync(lastValueFrom(client.send('fails', 0)), { code: 'ERR_HEARSAY_RESPONDER' })
  t.deepEqual(calls, ['start two', 'value', 'value', 'end', 'start fails', 'end'])
})

test('a reply that neither ends nor continues its observable fails the call', async (t) => {
  await using cluster = await Cluster.start()
  cluster.namespace('nestjs', { codec: values }).respond('message echo', (call) => (call as ReadPacket).data)
  const client = new HearsayClient(cluster)
  const call = (reply: object) => firstValueFrom(client.send('echo', reply))
  t.is(await call({ packet: { response: 1, isDisposed: true } }), 1)
  for (const reply of [{}, { packet: {} }, { packet: { response: 1, isDisposed: false } }])
    await t.throwsAsync(call(reply), { code: 'ERR_HEARSAY_CODEC' })
})

test.serial('in local development, a signal closes the application without the default delay', async (t) => {
  const { env } = process
  process.env = { NODE_ENV: 'development' }
  t.teardown(() => {
    process.env = env
  })
  const root = { module: class App {}, imports: [HearsayModule.forRoot()] }
  const app = await NestFactory.createApplicationContext(root, { logger: false })
  const cluster = app.get(Cluster)
  const order: string[] = []
  Object.assign(app, { dispose: async () => void order.push('closed') })
  // Timers fire in order, also on a busy machine.
  const timer = setTimeout(() => order.push('still waiting'), 4_900)
  await (app.close as (signal?: string) => Promise<void>)('SIGTERM')
  clearTimeout(timer)
  t.is(order[0], 'closed')
  t.false(cluster.health().live)
})
