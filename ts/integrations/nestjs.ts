/**
 * A cluster as a module of NestJS.
 *
 * @packageDocumentation
 */
import type { DynamicModule, FactoryProvider, ModuleMetadata } from '@nestjs/common'
import { HttpAdapterHost } from '@nestjs/core'
import { Cluster } from '../cluster.js'
import type { ClosableServer } from '../operation/shutdown.js'
import type { ClusterOptions } from '../options/options.js'

/** The longest time that an application takes to close its servers. */
const CLOSE_TIMEOUT_MS = 3_600_000

/** Options of {@link HearsayModule}, beside those of its cluster. */
export interface HearsayModuleOptions {
  /**
   * Milliseconds for which the application still serves after a signal to end it, while `cluster.health().ready` is false already: load
   * balancers need some time to send requests elsewhere. 0..600000, default 5,000. `app.close()` without a signal does not wait.
   */
  delayMs?: number | undefined
}

/** Options of a cluster that a factory gives, with what is injected into it. */
export interface ClusterOptionsFactory
  extends HearsayModuleOptions,
    Pick<ModuleMetadata, 'imports'>,
    Pick<FactoryProvider<ClusterOptions>, 'inject' | 'useFactory'> {}

/** Ends the member with the application. NestJS calls the hooks before and after it closes the servers. */
function leaving(cluster: Cluster, delayMs: number, host?: HttpAdapterHost): object {
  let ended: Promise<void> | undefined
  let endClose = (): void => {}
  return {
    /** Resolves when load balancers have had the time to find out. */
    async beforeApplicationShutdown(signal?: string): Promise<void> {
      if (signal === undefined || delayMs === 0) return
      await new Promise<void>((resolve, reject) => {
        // For `shutdown` the whole application is the server that it closes after the delay.
        const close = (): Promise<void> =>
          new Promise((closed) => {
            endClose = closed
            resolve()
          })
        // With it, connections that are kept alive end with an answer, and not under a request.
        const http: ClosableServer | undefined = host?.httpAdapter?.getHttpServer?.()
        const server = [{ close }, ...(typeof http?.close === 'function' ? [http] : [])]
        ended = cluster.shutdown({ server, delayMs, timeoutMs: CLOSE_TIMEOUT_MS })
        // If the application has called `shutdown` itself, that one counts.
        ended.then(resolve, reject)
      })
    },
    async onApplicationShutdown(): Promise<void> {
      endClose()
      await ended
      await cluster.leave()
    },
  }
}

/** For the `imports` of the root module: every provider can then have the {@link Cluster} injected, by its class. */
// biome-ignore lint/complexity/noStaticOnlyClass: NestJS knows modules by their classes
export class HearsayModule {
  /** Starts the cluster with the application, and leaves when that has closed. */
  static forRoot(options: ClusterOptions = {}, own: HearsayModuleOptions = {}): DynamicModule {
    return HearsayModule.forRootAsync({ useFactory: () => options, ...own })
  }

  /** Like `forRoot`, with options that `useFactory` makes from other providers. */
  static forRootAsync({
    imports = [],
    inject = [],
    useFactory,
    delayMs = 5_000,
  }: ClusterOptionsFactory): DynamicModule {
    const start = async (...injected: unknown[]): Promise<Cluster> =>
      Cluster.start(await useFactory(...injected))
    const leave = (cluster: Cluster, host?: HttpAdapterHost): object => leaving(cluster, delayMs, host)
    const host = { token: HttpAdapterHost, optional: true }
    return {
      module: HearsayModule,
      global: true,
      imports,
      providers: [
        { provide: Cluster, inject, useFactory: start },
        { provide: 'hearsay leaving', inject: [Cluster, host], useFactory: leave },
      ],
      exports: [Cluster],
    }
  }
}
