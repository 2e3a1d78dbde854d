// A server with a gateway, a throttler and a microservice, all of which work together with those of the other servers.
import 'reflect-metadata'
import { Controller, Get, Inject, Module, Param } from '@nestjs/common'
import { APP_GUARD, NestFactory } from '@nestjs/core'
import { type ClientProxy, MessagePattern } from '@nestjs/microservices'
import { ThrottlerGuard, ThrottlerModule } from '@nestjs/throttler'
import { SubscribeMessage, WebSocketGateway, WebSocketServer } from '@nestjs/websockets'
import { Cluster } from 'hearsay'
import { HearsayModule } from 'hearsay/nestjs'
import { HearsayClient, HearsayServer } from 'hearsay/nestjs-microservices'
import { HearsayIoAdapter } from 'hearsay/nestjs-websockets'
import { HearsayThrottlerStorage } from 'hearsay/rate-limit'
import type { Server } from 'socket.io'
import { ready, seeds } from '../processes.mjs'

@WebSocketGateway()
class Chat {
  @WebSocketServer() io!: Server

  @SubscribeMessage('say')
  say(_client: unknown, text: string) {
    this.io.emit('said', text)
  }
}

@Controller()
class Sums {
  constructor(@Inject('SERVICES') private readonly services: ClientProxy) {}

  @Get('sum/:a/:b')
  ask(@Param('a') a: string, @Param('b') b: string) {
    return this.services.send('sum', [Number(a), Number(b)])
  }

  @MessagePattern('sum')
  sum([a, b]: [number, number]) {
    return `${a + b}`
  }
}

@Module({
  imports: [
    HearsayModule.forRoot({ seeds: seeds() }),
    ThrottlerModule.forRootAsync({
      inject: [Cluster],
      useFactory: (cluster: Cluster) => ({
        throttlers: [{ ttl: 60_000, limit: 3 }],
        storage: new HearsayThrottlerStorage(cluster),
      }),
    }),
  ],
  controllers: [Sums],
  providers: [
    Chat,
    { provide: APP_GUARD, useClass: ThrottlerGuard },
    { provide: 'SERVICES', inject: [Cluster], useFactory: (cluster: Cluster) => new HearsayClient(cluster) },
  ],
})
class App {}

const app = await NestFactory.create(App, { logger: ['error'] })
const cluster = app.get(Cluster)
app.useWebSocketAdapter(new HearsayIoAdapter(app, cluster))
app.connectMicroservice({ strategy: new HearsayServer(cluster) })
await app.startAllMicroservices()
await app.listen(0, '127.0.0.1')
ready('http', app.getHttpServer(), cluster)
