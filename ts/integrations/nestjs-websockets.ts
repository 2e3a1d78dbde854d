/**
 * Gateways of NestJS on several servers: an adapter whose Socket.IO servers work over the application's cluster.
 *
 * @packageDocumentation
 */
import type { INestApplicationContext } from '@nestjs/common'
import { IoAdapter } from '@nestjs/platform-socket.io'
import type { AnyCluster } from '../any-cluster.js'
import { checkVersion } from '../common/supported.js'
import { type AdapterOptions, createAdapter } from './socket-io.js'

checkVersion('nestjs-websockets', '@nestjs/platform-socket.io', ['10.0.0', '13.0.0'])

type Options = Parameters<IoAdapter['createIOServer']>[1]

/** For `app.useWebSocketAdapter()`: what a gateway emits reaches the clients of all servers. */
export class HearsayIoAdapter extends IoAdapter {
  readonly #adapter: ReturnType<typeof createAdapter>

  /** Takes the options of `createAdapter` of `hearsay/socket.io`. */
  constructor(app: INestApplicationContext, cluster: AnyCluster, options: AdapterOptions = {}) {
    super(app)
    this.#adapter = createAdapter(cluster, options)
  }

  /** Called by NestJS. */
  override createIOServer(port: number, options?: Options): ReturnType<IoAdapter['createIOServer']> {
    return super.createIOServer(port, { ...options, adapter: this.#adapter } as Options)
  }
}
