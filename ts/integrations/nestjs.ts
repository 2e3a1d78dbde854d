/**
 * A NestJS module that provides a cluster.
 *
 * @packageDocumentation
 */
import type { DynamicModule, FactoryProvider, ModuleMetadata } from '@nestjs/common'
import { HttpAdapterHost } from '@nestjs/core'
import { Cluster } from '../cluster.ts'
import { knownOptions, notPromise } from '../common/check.ts'
import { checkVersion } from '../common/supported.ts'
import type { LazyCluster } from '../lazy-cluster.ts'
import { type ClosableServer, shutDown } from '../operation/shutdown.ts'
import type { ClusterOptions } from '../options/options.ts'
import { optionalTimeoutMs } from './common/host-number.ts'

checkVersion('@nestjs/core')

/** The maxima of the options of `cluster.shutdown`. */
const SHUTDOWN_DELAY_MAX_MS = 600_000
const SHUTDOWN_TIMEOUT_MAX_MS = 3_600_000

/** Options of {@link HearsayModule}, in addition to those of its cluster. */
export interface HearsayModuleOptions {
  /**
   * How long to keep serving after a shutdown signal while `health().ready` is `false`, in milliseconds: 0 to
   * 600,000. Default 5,000, or 0 in local development, as for `cluster.shutdown`.
   *
   * It lets load balancers remove the instance. `app.close()` without a signal does not wait.
   */
  delayMs?: number | undefined
  /**
   * How long HTTP requests, jobs, locks, responders and replication may take after that delay, in milliseconds.
   * The range and the default are those of `cluster.shutdown`.
   */
  timeoutMs?: number | undefined
}

/**
 * Options of {@link HearsayModule.forRootAsync}: a factory for the cluster's options, and its dependencies.
 */
export interface ClusterOptionsFactory
  extends HearsayModuleOptions,
    Pick<ModuleMetadata, 'imports'>,
    Pick<FactoryProvider<ClusterOptions | LazyCluster>, 'inject' | 'useFactory'> {}

/**
 * Creates the hooks that shut the member down with the application. NestJS calls them before and after it
 * closes its servers.
 */
function shutdownHooks(
  cluster: Cluster,
  { delayMs, timeoutMs }: HearsayModuleOptions,
  host?: HttpAdapterHost,
  lazy?: LazyCluster,
): object {
  let shutdown: Promise<void> | undefined
  let finishClose = (): void => {}
  return {
    /** Fails readiness, and resolves when `delayMs` has passed and scheduled jobs have finished. */
    async beforeApplicationShutdown(signal?: string): Promise<void> {
      if (signal === undefined) return
      await new Promise<void>((resolve, reject) => {
        // Resolving this hook lets NestJS close the application.
        const close = (): Promise<void> =>
          new Promise((closed) => {
            finishClose = closed
            resolve()
          })
        // NestJS alone would cut keep-alive connections during a request, and wait forever for event streams.
        const http: ClosableServer | undefined = host?.httpAdapter?.getHttpServer?.()
        const server = typeof http?.close === 'function' ? [http] : []
        shutdown = shutDown(cluster, { server, delayMs, timeoutMs }, close)
        // If the application has already called `cluster.shutdown`, `close` is never called. Continue when
        // that earlier shutdown finishes.
        shutdown.then(resolve, reject)
      })
    },
    async onApplicationShutdown(): Promise<void> {
      finishClose()
      await shutdown
      // After a hot reload, the next application needs a new member, even if this one reports lost writes.
      await cluster.leave().finally(() => lazy?.leave?.())
    },
  }
}

/**
 * A NestJS module that starts a member, and lets every provider inject it as {@link Cluster}.
 *
 * @example
 * ```ts
 * import { Module } from '@nestjs/common'
 * import { HearsayModule } from 'hearsay/nestjs'
 *
 * const keys = (process.env.HEARSAY_KEYS ?? '').split(',')
 *
 * @Module({ imports: [HearsayModule.forRoot({ bind: '0.0.0.0:7946', seeds: ['web.internal:7946'], keys })] })
 *
 * class AppModule {}
 *
 * ```
 */
// biome-ignore lint/complexity/noStaticOnlyClass: NestJS identifies modules by their classes
export class HearsayModule {
  /**
   * Starts a member with the application, and leaves the cluster when the application has closed. Pass a
   * `lazyCluster` to share its member.
   */
  static forRoot(options: ClusterOptions | LazyCluster = {}, own: HearsayModuleOptions = {}): DynamicModule {
    return HearsayModule.forRootAsync({ useFactory: () => options, ...notPromise(own) })
  }

  /** Like `forRoot`, with options that `useFactory` builds from other providers. */
  static forRootAsync({
    imports = [],
    inject = [],
    useFactory,
    ...own
  }: ClusterOptionsFactory): DynamicModule {
    // Check them now, because an error during the shutdown would cut the running requests.
    knownOptions(own, ['delayMs', 'timeoutMs'])
    const delayMs = optionalTimeoutMs(own.delayMs, 'delayMs', SHUTDOWN_DELAY_MAX_MS)
    const timeoutMs = optionalTimeoutMs(own.timeoutMs, 'timeoutMs', SHUTDOWN_TIMEOUT_MAX_MS)
    let lazy: LazyCluster | undefined
    const start = async (...injected: unknown[]): Promise<Cluster> => {
      const source = await useFactory(...injected)
      if (typeof source !== 'function') return Cluster.start(source)
      lazy = source
      return source()
    }
    const leave = (cluster: Cluster, host?: HttpAdapterHost): object =>
      shutdownHooks(cluster, { delayMs, timeoutMs }, host, lazy)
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
