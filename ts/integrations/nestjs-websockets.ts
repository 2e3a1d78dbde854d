/**
 * A Socket.IO adapter for NestJS gateways that run on several servers.
 *
 * @packageDocumentation
 */
import type { INestApplicationContext } from '@nestjs/common'
import { IoAdapter } from '@nestjs/platform-socket.io'
import type { ClusterSource } from '../any-cluster.ts'
import { checkVersion } from '../common/supported.ts'
import { type AdapterOptions, createAdapter } from './socket-io.ts'

checkVersion('@nestjs/platform-socket.io')

type Options = Parameters<IoAdapter['createIOServer']>[1]

/**
 * A WebSocket adapter with which a NestJS gateway reaches the Socket.IO clients of all servers.
 *
 * @example
 * ```ts
 * import { NestFactory } from '@nestjs/core'
 * import { HearsayIoAdapter } from 'hearsay/nestjs-websockets'
 *
 * const app = await NestFactory.create(AppModule)
 * app.useWebSocketAdapter(new HearsayIoAdapter(app, cluster))
 * ```
 */
export class HearsayIoAdapter extends IoAdapter {
  readonly #adapter: ReturnType<typeof createAdapter>

  /** Creates the adapter, with the options of `createAdapter` from `hearsay/socket.io`. */
  constructor(app: INestApplicationContext, cluster: ClusterSource, options: AdapterOptions = {}) {
    super(app)
    this.#adapter = createAdapter(cluster, options)
  }

  /** Creates a Socket.IO server that uses the cluster. Called by NestJS. */
  override createIOServer(port: number, options?: Options): ReturnType<IoAdapter['createIOServer']> {
    return super.createIOServer(port, { ...options, adapter: this.#adapter } as Options)
  }
}
