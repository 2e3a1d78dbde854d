// Sends updates, locks, writes and reads to the ready endpoints of the Service `api`, and checks the results.
import { get } from './http.ts'
import { eventually, watch } from './plane.ts'
import type { Pod } from './pod.ts'
import type { EndpointSlice } from './resources.ts'

const KINDS = ['update', 'lock', 'write', 'read'] as const
type Kind = (typeof KINDS)[number]
const INTERVAL_MS = 500
/** kube-proxy learns of a changed endpoint a little later than the API server. */
const PROXY_LAG_MS = 500

export const ask = async <T>(ip: string, path: string): Promise<T> =>
  JSON.parse(await get(`http://${ip}:8080${path}`, 25_000))

export interface Outcome {
  succeeded: number
  /** The errors of the requests that failed. */
  failures: string[]
  /** Lost writes, repeated updates and locks with two holders. */
  violations: string[]
}

/** Finds the moments at which a pod held a lock although another pod had the same or a higher token before. */
export function overlaps(pods: Pick<Pod, 'ip' | 'output'>[]): string[] {
  const holds = pods.flatMap(({ ip, output }) =>
    output.flatMap((line) => {
      const [word, name = '', token, at] = line.split(' ')
      return word === 'HELD' ? [{ ip, name, token: Number(token), at: Number(at) }] : []
    }),
  )
  const newest = new Map<string, { ip: string; token: number }>()
  const found = new Set<string>()
  for (const { ip, name, token } of holds.sort((a, b) => a.at - b.at)) {
    const last = newest.get(name)
    if (last === undefined || token > last.token) newest.set(name, { ip, token })
    else if (token < last.token || ip !== last.ip) found.add(`${ip} and ${last.ip} both held '${name}'`)
  }
  return newest.has('leader') ? [...found] : ['no pod has been the leader']
}

export class Load {
  #endpoints: string[] = []
  #outcome: Outcome = { succeeded: 0, failures: [], violations: [] }
  #serial = 0
  #highest = 0
  #timer: NodeJS.Timeout | undefined
  readonly #written: string[] = []
  readonly #counts = new Set<number>()
  readonly #pending = new Set<Promise<boolean>>()

  constructor(namespace: string) {
    watch<EndpointSlice>(`/apis/discovery.k8s.io/v1/namespaces/${namespace}/endpointslices`, (slice) => {
      if (slice.metadata.labels?.['kubernetes.io/service-name'] !== 'api') return
      const ready = (slice.endpoints ?? []).filter(({ conditions }) => conditions.ready)
      setTimeout(() => {
        this.#endpoints = ready.map(({ addresses }) => addresses[0])
      }, PROXY_LAG_MS)
    })
  }

  start(): void {
    this.#outcome = { succeeded: 0, failures: [], violations: [] }
    this.#timer = setInterval(() => {
      // Before the first pod is ready, the Service has nothing to send requests to.
      if (this.#serial === 0 && this.#endpoints.length === 0) return
      for (const kind of KINDS) {
        const request = this.#send(kind).finally(() => this.#pending.delete(request))
        this.#pending.add(request)
      }
    }, INTERVAL_MS)
  }

  /** Stops the requests, waits until each kind succeeds again, and checks that `pods` have every acknowledged write. */
  async finish(pods: Pod[]): Promise<Outcome> {
    clearInterval(this.#timer)
    await Promise.all(this.#pending)
    await eventually('the Service lists the ready pods', () =>
      pods.every(({ ip }) => this.#endpoints.includes(ip)),
    )
    for (const kind of KINDS) await eventually(`a ${kind} succeeds`, () => this.#send(kind), 60)
    for (const { name, ip } of pods) {
      const keys = new Set(await ask<string[]>(ip, '/keys'))
      const lost = this.#written.filter((key) => !keys.has(key)).length
      if (lost > 0) this.#outcome.violations.push(`${name} lacks ${lost} of ${this.#written.length} writes`)
    }
    return this.#outcome
  }

  async #send(kind: Kind): Promise<boolean> {
    const { failures, violations } = this.#outcome
    const key = kind === 'read' ? this.#written[0] : `${++this.#serial}`
    if (key === undefined) return false
    const highestBefore = this.#highest
    const ip = this.#endpoints[Math.floor(Math.random() * this.#endpoints.length)]
    try {
      if (ip === undefined) throw new Error('the Service has no ready endpoint')
      const value = await ask<number | null>(ip, `/${kind}?key=${key}`)
      if (kind === 'write') this.#written.push(key)
      if (kind === 'read' && value === null) violations.push(`${ip} did not find the first write`)
      if (kind === 'update' && value !== null) {
        if (value <= highestBefore || this.#counts.has(value)) violations.push(`${ip} counted ${value} again`)
        this.#counts.add(value)
        this.#highest = Math.max(this.#highest, value)
      }
      this.#outcome.succeeded++
      return true
    } catch (error) {
      failures.push(`${kind} at ${ip}: ${error}`)
      return false
    }
  }
}
