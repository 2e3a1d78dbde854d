import { isIP } from 'node:net'
import { hostname } from 'node:os'
import { resolve } from 'node:path'
import { types } from 'node:util'
import {
  above,
  boolean,
  type Check,
  callable,
  fitsUtf8,
  integer,
  object,
  oneOf,
  only,
  show,
  wholeSeconds,
  wrong,
} from '../common/check.ts'
import { type Codec, codec } from '../common/codec.ts'
import { LEVELS, type Logger } from '../common/log.ts'
import { tags } from '../common/member.ts'
import { signal } from '../common/wait.ts'
import { consistentGossip } from './gossip.ts'
import type { ClusterOptions, PhiModel } from './options.ts'

/** Hints for option names that users guess or know from other libraries. Each completes "did you mean". */
const SUGGESTIONS: Readonly<Record<string, string>> = {
  port: "bind? It holds host and port, as in '0.0.0.0:7946'",
  host: "bind? It holds host and port, as in '0.0.0.0:7946'",
  hostname: "bind? It holds host and port, as in '0.0.0.0:7946'",
  address: "bind? It holds host and port, as in '0.0.0.0:7946'",
  join: 'seeds?',
  members: 'seeds?',
  peers: 'seeds?',
  nodes: 'seeds?',
  id: 'name?',
  nodeId: 'name?',
  label: 'cluster?',
  secret: 'keys?',
  path: 'storage.path?',
}

/** Unprintable characters: controls, line separators and unpaired surrogates. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/u

const name = only<string>(
  '1..128 bytes of printable UTF-8',
  (value) => fitsUtf8(value, 128) && value !== '' && !UNPRINTABLE.test(value),
)

const label = only<string>('a string of at most 255 bytes', (value) => fitsUtf8(value, 255))

const ADDRESS = /^(?:\[[0-9a-fA-F:.%]+\]|[^\s:/[\]]+):(\d{1,5})$/

/** A hint on how to fix an invalid address; empty if there is none. */
function addressHint(text: string): string {
  const [, url] = /^[a-z][a-z0-9+.-]*:\/\/([^/]*)/i.exec(text) ?? []
  if (url !== undefined) return `: use only '${url}'`
  if (/^:?\d{1,5}$/.test(text)) return `: the host is missing, as in '127.0.0.1:${text.replace(':', '')}'`
  if (isIP(text) === 4 || /^(?:[\w-]+\.)*[\w-]+$/.test(text))
    return `: the port is missing, as in '${text}:7946'`
  const bare = text.replace(/^\[(.*)\]$/, '$1')
  const end = bare.lastIndexOf(':')
  const [host, port] = [bare.slice(0, end), bare.slice(end + 1)]
  // `::1:7950` is itself a valid IPv6 address. If it is still valid without its last group, that group was
  // probably meant as a port.
  if (isIP(host) === 6 && /^\d{4,5}$/.test(port) && text === bare)
    return `: an IPv6 address needs brackets, as in '[${host}]:${port}'`
  if (isIP(bare) === 6)
    return `: write an IPv6 address in brackets, followed by the port, as in '[${bare}]:7946'`
  return text.includes(',') ? ': pass each address as a separate string' : ''
}

function address(portMin: number): Check<string> {
  const must = portMin === 0 ? "'host:port'" : "'host:port' with a port of 1..65535"
  return (value, path) => {
    const port = typeof value === 'string' && value.length <= 300 ? ADDRESS.exec(value)?.[1] : undefined
    if (port !== undefined && Number(port) >= portMin && Number(port) <= 65_535) return value as string
    throw wrong(path, must, value, show(value) + (typeof value === 'string' ? addressHint(value) : ''))
  }
}

const INTERFACE = /^[^:/[\]\p{Cc}]{1,255}$/u
const NETWORK = /^[0-9a-fA-F:.]+\/\d{1,3}$/

/** Checks the option `advertise`: `host:port`, an IP address, the name of an interface, or a network. */
const advertised: Check<string> = (value, path) => {
  if (typeof value === 'string' && (INTERFACE.test(value) || NETWORK.test(value))) return value
  const ip = typeof value === 'string' ? value.replace(/^\[(.*:.*)\]$/, '$1') : ''
  if (isIP(ip) !== 0) return ip
  try {
    return address(1)(value, path)
  } catch {
    const must = "'host:port' with a port of 1..65535, an interface or a network like '10.0.0.0/8'"
    throw wrong(path, must, value)
  }
}

/**
 * Validates a seed address. It trims white space, which lists that are split from a variable or file often
 * have.
 */
export const seed: Check<string> = (value, path) =>
  address(1)(typeof value === 'string' ? value.trim() : value, path)

/** Maximum seeds in a list. */
export const SEEDS_MAX = 1_024

/** Checks a list of seeds: the option, the argument of `join`, or the answer of a seed function. */
export const seedList: Check<string[]> = (value, path) => {
  if (!Array.isArray(value)) throw wrong(path, "an array of 'host:port'", value)
  if (value.length > SEEDS_MAX) throw wrong(path, `at most ${SEEDS_MAX} seeds`, value.length)
  return value.map((one, i) => seed(one, `${path}[${i}]`))
}

/** The option `seeds` as a function, which returns the seeds whenever it is called. */
export type SeedFunction = () => readonly string[] | Promise<readonly string[]>

const seeds: Check<string[] | SeedFunction> = (value, path) => {
  if (typeof value === 'function') return value as SeedFunction
  if (!Array.isArray(value)) throw wrong(path, "an array of 'host:port' or a function", value)
  return seedList(value, path)
}

const KEYS_MAX = 16
const BASE64 = /^[A-Za-z0-9+/_-]+={0,2}$/
const HEX = /^[0-9a-fA-F]{64}$/

/**
 * Decodes an encryption key. For an invalid key, returns a description for the error message that does not
 * reveal it.
 */
function keyBytes(key: unknown): Uint8Array | string {
  if (key === undefined || key === null) return `${key}: is its environment variable or file set?`
  if (types.isUint8Array(key) && key.length === 32) return Uint8Array.from(key)
  if (types.isPromise(key)) return show(key)
  if (typeof key === 'object' && !types.isUint8Array(key)) return 'an object'
  if (typeof key !== 'string' && !types.isUint8Array(key)) return `a ${typeof key}`
  // Trim the trailing newline and byte order mark that files and secrets often have. A file that was read
  // without an encoding arrives as bytes.
  const text = (typeof key === 'string' ? key : Buffer.from(key).toString('utf8')).trim()
  if (text === '') return 'an empty string: is its environment variable or file set?'
  if (HEX.test(text)) return "64 hexadecimal digits: pass Buffer.from(text, 'hex')"
  if (/^["'].*["']$/s.test(text)) return 'a string in quotes: remove them'
  if (!BASE64.test(text))
    return typeof key === 'string' ? 'a string that is not base64' : `${key.length} bytes`
  const bytes = Buffer.from(text, 'base64')
  return bytes.length === 32 ? Uint8Array.from(bytes) : `the base64 of ${bytes.length} bytes`
}

/** Checks one encryption key. The error message never shows it. */
export const encryptionKey: Check<Uint8Array> = (value, path) => {
  const bytes = keyBytes(value)
  if (typeof bytes !== 'string') return bytes
  throw wrong(path, '32 bytes or their base64', value, bytes)
}

/** Checks the keys of a cluster. The error messages never show a key. */
export const keys: Check<Uint8Array[]> = (value, path) => {
  if (!Array.isArray(value) || value.length === 0 || value.length > KEYS_MAX) {
    const got = Array.isArray(value)
      ? `${value.length} keys`
      : types.isPromise(value)
        ? show(value)
        : typeof value
    throw wrong(path, `an array of 1..${KEYS_MAX} keys`, value, got)
  }
  return value.map((key: unknown, i) => encryptionKey(key, `${path}[${i}]`))
}

/** Whether the option `keys` is `['none']`, which turns encryption off. */
export const isNoKeys = (value: unknown): boolean =>
  Array.isArray(value) && value.length === 1 && typeof value[0] === 'string' && value[0].trim() === 'none'

const keysOrNone: Check<Uint8Array[]> = (value, path) => (isNoKeys(value) ? [] : keys(value, path))

const demers = object({ feedback: boolean, loss: oneOf('coin', 'counter'), k: integer(1, 255) })

/** Checks the option `gossip.rumor`: `adaptive`, or an object that has all three settings. */
const rumor: Check<'adaptive' | Required<ReturnType<typeof demers>>> = (value, path) => {
  if (value === 'adaptive') return value
  if (typeof value === 'object' && value !== null) {
    const { feedback, loss, k } = demers(value, path)
    if (feedback !== undefined && loss !== undefined && k !== undefined) return { feedback, loss, k }
  }
  throw wrong(path, "'adaptive' or { feedback, loss, k }", value)
}

const gossipShape = {
  // <gossip> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
  style: oneOf('tree', 'push', 'pull', 'push-pull', 'lazy-push'),
  intervalMs: integer(10, 60_000),
  fanout: integer(1, 16),
  flush: boolean,
  rumor,
  // </gossip>
}
const gossip = object(gossipShape)

const logger: Check<Logger> = (value, path) => {
  // Some loggers are functions with these methods. Reject a plain function, such as `console.log`, which
  // would never be called.
  const isOne =
    typeof value === 'function' ? LEVELS.some((level) => level in value) : typeof value === 'object'
  if (!isOne || value === null || types.isPromise(value)) {
    throw wrong(path, 'an object with the methods debug, info, warn, error', value)
  }
  for (const level of LEVELS) {
    const method: unknown = (value as Record<string, unknown>)[level]
    if (method !== undefined) callable(method, `${path}.${level}`)
  }
  return value as Logger
}

const directory: Check<string> = (value, path) => {
  if (typeof value !== 'string' || value === '' || value.includes('\0') || !value.isWellFormed())
    throw wrong(path, 'the path of a directory', value)
  return resolve(value)
}

const storageShape = object({ path: directory })
const storage: Check<{ path: string }> = (value, path) => {
  const { path: checked } = storageShape(value, path)
  if (checked === undefined) throw wrong(`${path}.path`, 'the path of a directory', checked)
  return { path: checked }
}

/** Checks the name of a phi model. */
export const model: Check<PhiModel> = oneOf<PhiModel>('normal', 'exponential', 'pekko')

const cluster = object(
  {
    name,
    cluster: label,
    bind: address(0),
    advertise: advertised,
    seeds,
    tags,
    keys: keysOrNone,
    profile: oneOf('local', 'lan', 'wan'),
    gossip: consistentGossip(gossip),
    failureDetector: object({
      // <failureDetector> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
      model,
      threshold: above(0),
      windowSize: integer(2, 10_000),
      heartbeatIntervalMs: integer(50, 600_000),
      partners: integer(1, 16),
      minStdDevMs: integer(0, 600_000),
      probeRounds: integer(1, 20),
      patienceMs: integer(100, 3_600_000),
      observeAllUpTo: integer(0, 64),
      lines: boolean,
      // </failureDetector>
    }),
    antiEntropy: object({
      // <antiEntropy> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
      settleMs: wholeSeconds(1_000, 60_000),
      confirmMs: integer(100, 60_000),
      // </antiEntropy>
    }),
    bandwidth: object({
      // <bandwidth> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
      bytesPerSecondMax: integer(10_000),
      messageBytesPerSecondMax: integer(10_000),
      // </bandwidth>
    }),
    codec,
    logger,
    storage,
    // <top> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
    forgetDeadAfterMs: integer(1_000, 31_536_000_000),
    broadcastRetentionMs: integer(1_000, 3_600_000),
    joinTimeoutMs: integer(10, 600_000),
    bootstrapExpect: integer(1, 65_535),
    deploymentSize: integer(0, 65_535),
    // </top>
    locks: object({
      // <locks> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
      blockedMaxMs: integer(1_000, 86_400_000),
      presumeDeadAfterMs: integer(10_000, 31_536_000_000),
      bootstrap: oneOf('auto', 'manual'),
      voter: boolean,
      // </locks>
    }),
    limits: object({
      // <limits> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
      membersMax: integer(2, 65_535),
      keyBytesMax: integer(1, 512),
      valueBytesMax: integer(1, 16_777_216),
      entriesMax: integer(1),
      storeBytesMax: integer(1_024),
      datagramBytesMax: integer(1_200, 65_000),
      // </limits>
    }),
    signal,
  },
  SUGGESTIONS,
)

type Filled = 'name' | 'cluster' | 'bind' | 'seeds' | 'tags' | 'keys' | 'profile' | 'codec' | 'joinTimeoutMs'

/**
 * The validated options of `Cluster.start`. Those in `Filled` have their defaults applied; the addon applies
 * all others.
 */
export interface CheckedOptions extends Omit<ClusterOptions, Filled> {
  name: string
  cluster: string
  bind: string
  seeds: string[] | SeedFunction
  tags: Record<string, string>
  keys: Uint8Array[]
  profile: 'local' | 'lan' | 'wan'
  codec: Codec
  joinTimeoutMs: number
  /** Whether `start` outlasts `joinTimeoutMs` while the state is arriving, which only the default allows. */
  waitsForState: boolean
  /** The option `name`. `name` differs from it if it is missing, or after a name conflict. */
  givenName: string | undefined
  /** See {@link EXTENDS_LEASES}. */
  extendsLeases: boolean
}

/**
 * @internal A switch for hearsay's own tests, among a member's options. With `true`, locks outlast
 * long stalls of the process.
 */
export const EXTENDS_LEASES: unique symbol = Symbol.for('hearsay.extendsLeases')

function defaultName(): string {
  const host = hostname().replace(new RegExp(UNPRINTABLE.source, 'gu'), '').slice(0, 64) || 'member'
  return `${host}-${crypto.randomUUID().slice(0, 8)}`
}

/**
 * Validates all options of `Cluster.start`. `path` prefixes option names in errors, if the options are nested
 * in another object.
 */
export function checkClusterOptions(options: ClusterOptions | undefined, path: string = ''): CheckedOptions {
  const checked = cluster(options === undefined ? {} : options, path)
  return {
    ...checked,
    name: checked.name ?? defaultName(),
    givenName: checked.name,
    cluster: checked.cluster ?? '',
    bind: checked.bind ?? '127.0.0.1:0',
    seeds: checked.seeds ?? [],
    tags: checked.tags ?? {},
    keys: checked.keys ?? [],
    waitsForState: checked.joinTimeoutMs === undefined,
    extendsLeases: Reflect.get(options ?? {}, EXTENDS_LEASES) === true,
    profile: checked.profile ?? 'lan',
    codec: checked.codec ?? 'json',
    joinTimeoutMs: checked.joinTimeoutMs ?? 1_000,
  }
}

/** Whether only this machine can reach a member with this bind address. */
export function isLoopback(bind: string): boolean {
  return /^(?:127\.\d+\.\d+\.\d+|localhost|\[::1\]):\d+$/.test(bind)
}
