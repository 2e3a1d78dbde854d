import assert from 'node:assert/strict'
import { fanOut, request, subscribeBySocket } from '../clients.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'
import { compile } from '../project.mjs'

const PAGE = 'integrations/nestjs.md'

export default {
  checks: 'one service handles a message, all get an event, and gateways and the throttler span the servers',
  files: {
    'server.mjs': await compile(`import 'reflect-metadata'
import { Controller, Get, Injectable, Module, UseGuards } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { EventPattern, MessagePattern } from '@nestjs/microservices'
import { ThrottlerGuard, ThrottlerModule } from '@nestjs/throttler'
import { WebSocketGateway, WebSocketServer } from '@nestjs/websockets'
import { firstValueFrom } from 'rxjs'
import { started } from './agent.mjs'
${listing(PAGE, 'class AppModule')}
${listing(PAGE, 'HearsayThrottlerStorage', { 'ThrottlerModule.forRootAsync': 'const throttler = ThrottlerModule.forRootAsync' })}
const [sums, events] = [[], []]
@Controller()
class Service {
  @Get('limited') @UseGuards(ThrottlerGuard) limited() {}
  @MessagePattern('sum') sum(numbers) { sums.push(numbers[0]); return numbers[0] + numbers[1] }
  @EventPattern('user.created') created(name) { if (name !== user) events.push(name) }
}
@WebSocketGateway()
class Gateway {
  @WebSocketServer() server
}
@Module({ imports: [AppModule, throttler], controllers: [Service], providers: [Flags, Gateway] })
class Root {}
const user = 'at startup'
const app = await NestFactory.create(Root, { logger: ['error', 'warn'] })
app.set('trust proxy', 1)
const cluster = app.get(Flags).cluster
${listing(PAGE, 'enableShutdownHooks')}
${listing(PAGE, 'HearsayIoAdapter')}
${listing(PAGE, 'connectMicroservice')}
await app.listen(Number(process.env.PORT), '127.0.0.1')
started(cluster, {
  say: (text) => void app.get(Gateway).server.emit('said', text),
  send: (numbers) => firstValueFrom(client.send('sum', numbers)),
  emit: (name) => void client.emit('user.created', name),
  count: (round) => [sums, events].map((all) => all.filter((one) => one === round).length),
})`),
  },
  // NestJS raises the signal again when it has closed.
  exitCode: 'SIGTERM',
  async run(fleet) {
    const gateway = fanOut(fleet, subscribeBySocket, (server, text) => server.call('say', text))
    let clients = 0
    async function remaining() {
      const [headers, counts] = [{ 'x-forwarded-for': `127.1.${++clients >> 8}.${clients & 255}` }, []]
      for (let hit = 0; hit < 3; hit++) {
        const response = await fetch(`${fleet.pick().url}/limited`, { headers })
        assert.equal(response.status, 200, await response.text())
        counts.push(Number(response.headers.get('x-ratelimit-remaining')))
      }
      return counts
    }
    await fleet.disrupt(async (round) => {
      const servers = fleet.servers
      // A call that was sent to the killed service fails.
      const crashed = (error) => assert.match(error.message, /ERR_HEARSAY_UNKNOWN_MEMBER/)
      const sum = await fleet.pick().call('send', [round, 1]).catch(crashed)
      assert.equal(sum ?? round + 1, round + 1)
      await fleet.pick().call('emit', round)
      const counts = () => Promise.all(servers.map((server) => server.call('count', round)))
      await eventually(
        'events',
        async () => (await counts()).map(([, events]) => events),
        servers.map(() => 1),
      )
      assert.ok(
        (await counts()).reduce((total, [sums]) => total + sums, 0) <= 1,
        'a message was handled twice',
      )
      await gateway(round)
      await eventually('one count of the throttler', remaining, [99, 98, 97])
      await request(`${fleet.pick().url}/readyz`)
    })
    assert.deepEqual(await fleet.each((server) => server.call('send', [-1, 3])), [2, 2, 2])
  },
}
