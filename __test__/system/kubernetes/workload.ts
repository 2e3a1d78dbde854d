// One of the example's manifests in a namespace of its own.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { EXAMPLE } from './image.ts'
import { ask, Load } from './load.ts'
import type { Nodes } from './nodes.ts'
import { createNamespace, eventually, shell } from './plane.ts'
import type { Pod } from './pod.ts'

/** Longer than any wait after which a member concludes that it is alone, and than CoreDNS's cache. */
const STALL_MS = 35_000

export class Workload {
  /** The kind of the workload, which also names its namespace. */
  readonly kind: 'deployment' | 'statefulset'
  readonly load: Load
  readonly #file: string
  readonly #nodes: Nodes

  constructor(kind: Workload['kind'], file: string, nodes: Nodes) {
    this.kind = kind
    this.load = new Load(kind)
    this.#file = file
    this.#nodes = nodes
  }

  /** Every pod that has run. */
  get pods(): Pod[] {
    return this.#nodes.pods.filter(({ resource }) => resource.metadata.namespace === this.kind)
  }

  get running(): Pod[] {
    return this.pods.filter(({ isRunning }) => isRunning)
  }

  get ready(): Pod[] {
    return this.pods.filter(({ isReady, isDeleted }) => isReady && !isDeleted)
  }

  async kubectl(line: string): Promise<string> {
    return (await shell(`kubectl ${line}`, this.kind)).stdout
  }

  /** Runs the commands in the manifest's first comment. A warning of the API server is a failure. */
  async apply(): Promise<void> {
    await createNamespace(this.kind)
    const commands =
      readFileSync(join(EXAMPLE, this.#file), 'utf8').match(/(?<=^# )(kubectl | {2}--).*/gm) ?? []
    const { stderr } = await shell(`cd '${EXAMPLE}'\n${commands.join('\n')}`, this.kind)
    if (stderr !== '') throw new Error(stderr)
  }

  /** Waits until exactly `count` pods run, all of them ready and in one cluster. */
  settle(count = 3): Promise<void> {
    return eventually(`${count} pods form one cluster`, async () => {
      const { running, ready } = this
      if (running.length !== count || ready.length !== count) return false
      const views = await Promise.all(ready.map(({ ip }) => ask<string[]>(ip, '/')))
      return views.every((names) => names.length === count && ready.every(({ name }) => names.includes(name)))
    })
  }

  /** Runs `kubectl rollout ACTION`, and waits for the result. */
  async rollOut(action: 'restart' | 'undo'): Promise<void> {
    await this.kubectl(`rollout ${action} ${this.kind}/api`)
    await this.kubectl(`rollout status ${this.kind}/api --timeout=180s`)
    await this.settle()
  }

  /**
   * Checks that the `count` pods that start during `change` run but never become ready, and that the rollout removes
   * no further pod. Returns the unready pods.
   */
  async expectStall(count: number, change: () => Promise<unknown>): Promise<Pod[]> {
    const before = this.pods.length
    const added = (): Pod[] => this.pods.slice(before)
    await change()
    await eventually(`${count} new pods listen`, () => added().filter(isListening).length >= count)
    const old = this.ready
    await sleep(STALL_MS)
    const names = (pods: Pod[]): string => pods.map(({ name }) => name).join(', ')
    const admitted = added().filter(({ wasEverReady }) => wasEverReady)
    if (admitted.length > 0) throw new Error(`misconfigured pods became ready: ${names(admitted)}`)
    const removed = old.filter(({ isDeleted }) => isDeleted)
    if (removed.length > 0) throw new Error(`the rollout replaced ${names(removed)}`)
    return added()
  }
}

export const isListening = ({ output }: Pod): boolean => output.some((line) => line.startsWith('listening'))
