import { createSocket } from 'node:dgram'
import { lookup } from 'node:dns/promises'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { hostname, networkInterfaces } from 'node:os'
import { attempt } from '../common/errors.ts'
import type { Member } from '../common/member.ts'
import { isLoopbackHost } from '../operation/http/access.ts'
import type { Metrics } from '../operation/metrics/metrics.ts'
import { type Address, formatAddress } from './args.ts'
import type { Client } from './client.ts'

/** The result of one check of `doctor`. */
export interface Finding {
  readonly state: 'ok' | 'warn' | 'fail'
  readonly found: string
  /** What to change, if anything. */
  readonly advice?: string
}

export const ok = (found: string): Finding => ({ state: 'ok', found })
const warn = (found: string, advice: string): Finding => ({ state: 'warn', found, advice })
export const fail = (found: string, advice: string): Finding => ({ state: 'fail', found, advice })

/** The default maximum datagram plus IPv6 and UDP headers, in bytes. Every IPv6 path carries this size. */
const REQUIRED_MTU = 1_232 + 48
/** Size of the receive buffer that a member requests from the system. */
const RECEIVE_BUFFER_BYTES = 4 << 20
/** How long a seed has to accept a connection. */
const CONNECT_TIMEOUT_MS = 2_000

const codeOf = (error: unknown): string => (error as { code?: string }).code ?? String(error)

type RunningMember = Pick<Member, 'name' | 'address'> & { readonly metrics: Metrics }

/** Fetches the name, address and metrics of the member at `--http`; undefined if no member answers. */
async function fetchRunningMember(client: Client): Promise<RunningMember | undefined> {
  try {
    return await client.request<RunningMember>('v1/info', { signal: AbortSignal.timeout(2_000) })
  } catch {
    return undefined
  }
}

/** Checks that UDP and TCP can be bound at this address, or that the running member has bound them. */
async function checkPort({ host, port }: Address, client: Client): Promise<Finding> {
  const family = host.includes(':') ? 'udp6' : 'udp4'
  const udp = createSocket(family)
  const tcp = createServer()
  const address = formatAddress({ host, port })
  const advice = (code: string): string =>
    code === 'EADDRINUSE'
      ? `the port is in use: choose another, or find the process with: ss -lnptu 'sport = :${port}'`
      : code === 'EADDRNOTAVAIL'
        ? 'this machine has no such address: bind 0.0.0.0, and set the external address with --advertise'
        : 'choose a port above 1023 that no policy reserves'
  try {
    await once(udp.bind(port, host), 'listening')
    await once(tcp.listen(port, host), 'listening')
    return ok(`UDP and TCP are free at ${address}`)
  } catch (error) {
    const code = codeOf(error)
    const running = code === 'EADDRINUSE' ? await fetchRunningMember(client) : undefined
    if (running?.address.endsWith(`:${port}`))
      return ok(`the running member ${running.name} is bound to ${address}`)
    return fail(`cannot bind ${address}: ${code}`, advice(code))
  } finally {
    await new Promise<void>((resolve) => tcp.close(() => resolve()))
    udp.close()
  }
}

/**
 * The local address that this machine uses to reach a host. Connecting a UDP socket reveals it without
 * sending anything.
 */
async function localAddressTowards({ host, port }: Address, family: number): Promise<string> {
  const udp = createSocket(family === 6 ? 'udp6' : 'udp4')
  try {
    udp.connect(port, host)
    await once(udp, 'connect')
    return udp.address().address
  } finally {
    udp.close()
  }
}

/** Checks which addresses other machines could use to reach a member with this `bind`. */
async function checkAddress(bind: Address): Promise<Finding> {
  const reachable = Object.entries(networkInterfaces()).flatMap(([name, addresses]) =>
    (addresses ?? [])
      .filter(({ internal, address }) => !internal && !address.startsWith('fe80:'))
      .map(({ address }) => `${address} (${name})`),
  )
  const listed = reachable.length === 0 ? 'only loopback' : reachable.join(', ')
  if (isLoopbackHost(bind.host)) {
    const found = `${bind.host} is reachable only from this machine; other addresses: ${listed}`
    if (reachable.length === 0) return ok(found)
    return { ...ok(found), advice: 'to accept members on other machines, bind 0.0.0.0 and set --keys-file' }
  }
  if (reachable.length === 0)
    return fail('this machine has no address that other machines can reach', 'check its network')
  if (reachable.length > 1 && ['0.0.0.0', '::'].includes(bind.host)) {
    const advice = 'if a member advertises the wrong address, set --advertise'
    return warn(`several: ${listed}`, advice)
  }
  return ok(listed)
}

/**
 * Warns if this machine's host name resolves to loopback, as on Debian and Ubuntu. Such a name is a bad seed,
 * because it resolves differently here than on other machines.
 */
async function checkHostName(): Promise<Finding> {
  try {
    const { address } = await lookup(hostname())
    const found = `${hostname()} is ${address} here`
    if (!isLoopbackHost(address)) return ok(found)
    return warn(found, 'do not use this name as a seed: it resolves differently on other machines')
  } catch {
    return ok(`${hostname()} does not resolve, which hearsay does not require`)
  }
}

/** Checks that a seed resolves and accepts TCP connections. */
async function checkSeed(seed: Address): Promise<Finding> {
  let resolved: { address: string; family: number }
  try {
    resolved = await lookup(seed.host)
  } catch (error) {
    return fail(`does not resolve: ${codeOf(error)}`, 'check the name and the DNS server')
  }
  const from = await localAddressTowards({ ...seed, host: resolved.address }, resolved.family).catch(
    () => 'nowhere',
  )
  const route = `${resolved.address}, reached from ${from}`
  const socket = connect({ host: resolved.address, port: seed.port })
  const limit = AbortSignal.timeout(CONNECT_TIMEOUT_MS)
  try {
    await once(socket, 'connect', { signal: limit })
    return ok(`${route}, accepts TCP connections`)
  } catch (error) {
    const why = limit.aborted ? `no connection within ${CONNECT_TIMEOUT_MS} ms` : codeOf(error)
    const advice = 'start the seed, or open the port for TCP and UDP in both directions'
    return fail(`${route}: ${why}`, advice)
  } finally {
    socket.destroy()
  }
}

/** Checks that the network interfaces carry a full-size datagram without fragmentation. */
function checkMtu(bind: Address): Finding {
  if (isLoopbackHost(bind.host)) return ok('loopback has no relevant MTU limit')
  const sizes = Object.entries(networkInterfaces())
    .filter(([, addresses]) => addresses?.some(({ internal }) => !internal))
    .map(
      ([name]) => [name, Number(attempt(() => readFileSync(`/sys/class/net/${name}/mtu`, 'utf8')))] as const,
    )
    .filter(([, mtu]) => Number.isFinite(mtu))
  if (sizes.length === 0)
    return ok('the MTU is unknown on this system; tunnels may allow less than 1,500 bytes')
  const found = `MTU ${sizes.map(([name, mtu]) => `${name} ${mtu}`).join(', ')}`
  if (sizes.every(([, mtu]) => mtu >= REQUIRED_MTU)) return ok(found)
  const advice = `large datagrams are fragmented, which some networks drop: raise the MTU to ${REQUIRED_MTU}`
  return warn(found, advice)
}

/** Checks that the system grants the receive buffer that a member requests. */
async function checkBuffers(): Promise<Finding> {
  const udp = createSocket('udp4')
  try {
    await once(udp.bind(0, '127.0.0.1'), 'listening')
    try {
      udp.setRecvBufferSize(RECEIVE_BUFFER_BYTES)
    } catch {
      // Some systems reject an excessive size. The granted size is read below.
    }
    // Linux reports twice the granted size, because it includes its own bookkeeping.
    const granted = udp.getRecvBufferSize() / (process.platform === 'linux' ? 2 : 1)
    const found = `${Math.round(granted / 1_024)} of ${RECEIVE_BUFFER_BYTES / 1_024} KiB granted`
    if (granted >= RECEIVE_BUFFER_BYTES) return ok(found)
    const advice =
      process.platform === 'linux'
        ? `for hundreds of members or long pauses: sysctl -w net.core.rmem_max=${RECEIVE_BUFFER_BYTES}`
        : 'for hundreds of members or long pauses, raise the maximum UDP buffer size of the system'
    return { state: granted >= RECEIVE_BUFFER_BYTES / 32 ? 'ok' : 'warn', found, advice }
  } finally {
    udp.close()
  }
}

/** Files that indicate a running time synchronization service. */
const TIME_SERVICE_FILES = [
  '/run/systemd/timesync/synchronized',
  '/run/chrony',
  '/var/lib/chrony/drift',
  '/run/ntpd.pid',
  '/run/openntpd.pid',
]

/** Checks the clock offset of the running member if it has peers, and otherwise looks for a time service. */
async function checkClock(client: Client): Promise<Finding> {
  const advice = 'run chrony, systemd-timesyncd or ntpd: last-writer-wins depends on synchronized clocks'
  const running = await fetchRunningMember(client)
  if (running !== undefined && running.metrics.members.alive > 1) {
    const off = running.metrics.clock.offMs
    const found = `the clock of the member at ${client.url} differs from the others by ${off} ms`
    return Math.abs(off) < 1_000 ? ok(found) : fail(found, advice)
  }
  const sign = TIME_SERVICE_FILES.find((path) => existsSync(path))
  if (sign !== undefined) return ok(`a time service is running (${sign})`)
  const now = new Date().toISOString()
  if (process.platform !== 'linux') return ok(now)
  return warn(`${now}, and no time service was found`, `${advice}; for a container, run it on the host`)
}

/** One check of `hearsay doctor`: the name to print, and the function that runs it. */
export type Check = readonly [name: string, run: () => Finding | Promise<Finding>]

/** Lists the checks that `hearsay doctor` runs for a member with this bind address and these seeds. */
export const listChecks = (bind: Address, seeds: readonly Address[], client: Client): Check[] => [
  ['port', () => checkPort(bind, client)],
  ['address', () => checkAddress(bind)],
  ['host name', checkHostName],
  ['packet size', () => checkMtu(bind)],
  ['UDP buffers', checkBuffers],
  ['clock', () => checkClock(client)],
  ...seeds.map((seed): Check => [`seed ${formatAddress(seed)}`, () => checkSeed(seed)]),
]
