/**
 * A transport for NestJS microservices that load-balances messages and broadcasts events.
 *
 * @packageDocumentation
 */

export { type ClientOptions, HearsayClient } from './nestjs/client.ts'
export { HearsayContext, HearsayServer, type ServerOptions } from './nestjs/server.ts'
