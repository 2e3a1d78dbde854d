import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'
import { attempt, HearsayError } from './errors.ts'

/** A range of supported versions: `from` inclusive, `below` exclusive. */
export type VersionRange = readonly [from: string, below: string]

/** A library that one of hearsay's entry points integrates with. */
export interface Host {
  /** The import path, without `hearsay/`; empty for `hearsay` itself. */
  readonly entry: string
  readonly versions: VersionRange
}

/** The libraries whose version is checked at run time. Each must be an optional peer in package.json. */
const CHECKED = {
  next: { entry: 'next', versions: ['16.0.0', '17.0.0'] },
  // Before 4.8, `io.close()` does not wait for the adapters, which hand their sessions over.
  'socket.io': { entry: 'socket.io', versions: ['4.8.0', '5.0.0'] },
  'socket.io-adapter': { entry: 'socket.io', versions: ['2.5.4', '3.0.0'] },
  '@nestjs/core': { entry: 'nestjs', versions: ['10.0.0', '13.0.0'] },
  '@nestjs/microservices': { entry: 'nestjs-microservices', versions: ['10.0.0', '13.0.0'] },
  // The first version that depends on Socket.IO 4.8.
  '@nestjs/platform-socket.io': { entry: 'nestjs-websockets', versions: ['10.4.6', '13.0.0'] },
  'express-session': { entry: 'express-session', versions: ['1.10.0', '2.0.0'] },
  'better-auth': { entry: 'better-auth', versions: ['1.7.0', '2.0.0'] },
  'express-rate-limit': { entry: 'rate-limit', versions: ['7.0.0', '9.0.0'] },
  '@fastify/rate-limit': { entry: 'rate-limit', versions: ['10.0.0', '12.0.0'] },
  '@nestjs/throttler': { entry: 'rate-limit', versions: ['6.0.0', '7.0.0'] },
  'rate-limiter-flexible': { entry: 'rate-limiter-flexible', versions: ['3.0.0', '12.0.0'] },
  'node-cron': { entry: 'node-cron', versions: ['4.4.0', '5.0.0'] },
  'graphql-subscriptions': { entry: 'graphql-subscriptions', versions: ['2.0.0', '4.0.0'] },
  'resumable-stream': { entry: 'pubsub', versions: ['2.2.10', '3.0.0'] },
  mqemitter: { entry: 'mqemitter', versions: ['6.0.0', '8.0.0'] },
  '@hocuspocus/server': { entry: 'hocuspocus', versions: ['3.0.0', '5.0.0'] },
  '@opentelemetry/api': { entry: 'opentelemetry', versions: ['1.9.0', '2.0.0'] },
} as const

/**
 * The libraries that are only tested. hearsay cannot tell whether the application uses the copy that it would
 * find: ESLint, for example, installs keyv 4.
 */
const UNCHECKED = {
  '@fastify/session': { entry: 'express-session', versions: ['11.0.0', '12.0.0'] },
  'koa-session': { entry: 'express-session', versions: ['6.4.0', '8.0.0'] },
  keyv: { entry: 'cache', versions: ['5.6.0', '7.0.0'] },
  'cache-manager': { entry: 'cache', versions: ['7.2.9', '9.0.0'] },
  '@nestjs/cache-manager': { entry: 'cache', versions: ['12.0.5', '13.0.0'] },
  unstorage: { entry: 'unstorage', versions: ['1.17.6', '2.0.0'] },
  nitropack: { entry: 'unstorage', versions: ['2.14.0', '3.0.0'] },
  aedes: { entry: 'mqemitter', versions: ['1.2.0', '3.0.0'] },
  mercurius: { entry: 'mqemitter', versions: ['16.14.2', '17.0.0'] },
  'graphql-yoga': { entry: 'pubsub', versions: ['5.24.6', '7.0.0'] },
  '@trpc/server': { entry: 'pubsub', versions: ['11.25.2', '12.0.0'] },
  express: { entry: '', versions: ['5.3.0', '6.0.0'] },
  fastify: { entry: '', versions: ['5.12.10', '6.0.0'] },
  '@prometheus-io/client': { entry: '', versions: ['0.16.1', '0.17.0'] },
  'prom-client': { entry: '', versions: ['15.1.3', '16.0.0'] },
} as const

/**
 * The supported versions of each library that hearsay integrates with. The run-time check, the table in
 * docs/production/toolchains.md and `test:package -- hosts` are all based on this list.
 */
export const HOSTS: Readonly<Record<keyof typeof CHECKED | keyof typeof UNCHECKED, Host>> = {
  ...CHECKED,
  ...UNCHECKED,
}

/**
 * The version of a library as `require` resolves it from `file`; undefined if it is not installed, or is
 * bundled.
 */
export function installedVersion(file: string, library: string): string | undefined {
  try {
    // Search upwards from the entry file, because many libraries do not export their package.json.
    let directory = dirname(createRequire(file).resolve(library))
    while (directory !== dirname(directory)) {
      try {
        const { name, version } = JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8'))
        if (name === library) return String(version)
      } catch {
        // No readable package.json here, so try the parent directory.
      }
      directory = dirname(directory)
    }
  } catch {
    // The library is not installed, or can only be loaded with `import`.
  }
  return undefined
}

/** Libraries whose versions have been checked. */
const checkedLibraries = new Set<string>()

/** Returns the `major.minor.patch` of a version, without any pre-release or build suffix. */
const versionCore = (version: string): string => version.split(/[.+-]/, 3).join('.')

const isOlderThan = (version: string, other: string): boolean =>
  versionCore(version).localeCompare(versionCore(other), 'en', { numeric: true }) < 0

/**
 * Checks the installed version of an integration's library. Throws `ERR_HEARSAY_VERSION` if the version is
 * too old, and warns if it is newer than the supported range. The check happens at run time, because a strict
 * peer dependency could prevent hearsay from installing.
 */
export function checkVersion(library: keyof typeof CHECKED): void {
  if (checkedLibraries.has(library)) return
  const { entry, versions } = HOSTS[library]
  // The application and hearsay may resolve different copies of the library. One supported copy is enough.
  // `process.cwd()` throws if a deployment has removed the working directory.
  const origins = [import.meta.url, attempt(() => join(process.cwd(), 'package.json'))]
  const found = origins
    .map((file) => (file === undefined ? undefined : installedVersion(file, library)))
    .filter((version) => version !== undefined)
  const warning = checkVersionRange(entry, library, versions, found)
  checkedLibraries.add(library)
  if (warning !== undefined)
    process.emitWarning(warning, { type: 'HearsayWarning', code: 'ERR_HEARSAY_VERSION' })
}

/**
 * Compares the installed versions of a library with its supported range. Returns undefined if one is
 * supported or none is installed. Throws `ERR_HEARSAY_VERSION` if all are too old, and otherwise returns a
 * warning.
 */
export function checkVersionRange(
  entry: string,
  library: string,
  [from, below]: VersionRange,
  found: readonly string[],
): string | undefined {
  if (found.length === 0 || found.some((one) => !isOlderThan(one, from) && isOlderThan(one, below)))
    return undefined
  const text = `hearsay/${entry} supports ${library} >=${from} <${below}, and found ${found[0]}`
  if (found.every((one) => isOlderThan(one, from))) throw new HearsayError('ERR_HEARSAY_VERSION', text)
  return text
}
