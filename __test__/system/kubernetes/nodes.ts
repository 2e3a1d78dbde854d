// Stands in for the kubelets and the volume provisioner: registers nodes, and runs the pods that are scheduled there.
import { randomUUID } from 'node:crypto'
import { mkdirSync } from 'node:fs'
import type { Image } from './image.ts'
import { api, RUN, watch } from './plane.ts'
import { type Machine, Pod, timestamp } from './pod.ts'
import type { PodResource, VolumeClaim } from './resources.ts'

const HEARTBEAT_MS = 4000

/** A volume that any node can attach. Like a new disk, it belongs to root. */
async function provision({ metadata: { name, namespace, uid }, spec }: VolumeClaim): Promise<void> {
  const path = `${RUN}/${uid}`
  mkdirSync(path, { mode: 0o755 })
  const size = { accessModes: spec.accessModes, capacity: spec.resources.requests }
  const volume = { ...size, hostPath: { path }, claimRef: { name, namespace, uid } }
  await api('POST', '/api/v1/persistentvolumes', { metadata: { name: uid }, spec: volume })
}

export class Nodes {
  /** Every pod that has run, in the order of their starts. */
  readonly pods: Pod[] = []
  readonly #machines = new Map<string, Machine>()
  readonly #resources = new Map<string, PodResource>()
  readonly #image: Image

  constructor(image: Image) {
    this.#image = image
    watch<VolumeClaim>(
      '/api/v1/persistentvolumeclaims',
      (claim, type) => type === 'ADDED' && provision(claim),
    )
    watch<PodResource>('/api/v1/pods', (resource, type) => {
      if (type === 'DELETED') this.#resources.delete(resource.metadata.uid)
      else this.#resources.set(resource.metadata.uid, resource)
      this.#follow(resource, type === 'DELETED')
    })
    setInterval(() => Promise.all([...this.#machines.values()].map(this.#heartbeat)), HEARTBEAT_MS)
  }

  async add(name: string): Promise<void> {
    await api('POST', '/api/v1/nodes', { metadata: { name, labels: { 'kubernetes.io/hostname': name } } })
    await this.powerOn(name)
  }

  /** Boots a node. Its pods start again with new addresses, unless they were evicted meanwhile. */
  async powerOn(name: string): Promise<void> {
    const machine = { name, bootId: randomUUID(), isUp: true }
    this.#machines.set(name, machine)
    await this.#heartbeat(machine)
    for (const resource of this.#resources.values()) this.#follow(resource, false)
  }

  powerOff(name: string): void {
    const machine = this.#machines.get(name)
    if (machine) machine.isUp = false
  }

  #follow(resource: PodResource, isRemoved: boolean): void {
    const { metadata, spec } = resource
    const machine = this.#machines.get(spec.nodeName ?? '')
    if (!machine?.isUp) return
    const known = this.pods.find(
      (pod) => pod.machine === machine && pod.resource.metadata.uid === metadata.uid,
    )
    if (known === undefined && isRemoved) return
    const pod = known ?? new Pod(resource, machine)
    pod.resource = resource
    pod.isDeleted = isRemoved || metadata.deletionGracePeriodSeconds !== undefined
    if (known) return
    this.pods.push(pod)
    void pod.run(this.#image)
  }

  readonly #heartbeat = async ({ name, isUp }: Machine): Promise<void> => {
    const capacity = { cpu: '4', memory: '8Gi', pods: '110' }
    const conditions = [{ type: 'Ready', status: 'True', lastHeartbeatTime: timestamp() }]
    const status = { capacity, allocatable: capacity, conditions }
    if (isUp) await api('PATCH', `/api/v1/nodes/${name}/status`, { status })
  }
}
