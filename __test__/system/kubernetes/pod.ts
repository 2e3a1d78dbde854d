// Stands in for the container runtime and the network plugin: runs a pod's one container as a process in
// namespaces of its own, probes it, and reports its status.
import { type ChildProcess, spawn } from 'node:child_process'
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { get } from './http.ts'
import type { Image } from './image.ts'
import { api, DNS, GATEWAY, LOGS, RUN, shell } from './plane.ts'
import type { PodResource, Probe, Secret } from './resources.ts'

/** One boot of a node. */
export interface Machine {
  name: string
  bootId: string
  isUp: boolean
}

const RESTART_DELAY_MS = 10_000
let podCount = 0

export const timestamp = (): string => new Date().toISOString().replace(/\.\d+/, '')

export class Pod {
  /** The pod's object in the API. */
  resource: PodResource
  readonly machine: Machine
  readonly ip: string
  /** The lines that the pod's containers have printed. */
  readonly output: string[] = []
  isDeleted = false
  wasEverReady = false
  /** The exit codes of the pod's containers. */
  readonly exits: number[] = []
  readonly #network: string
  #child: ChildProcess | undefined
  #passesProbe = false
  #isTerminating = false
  #reported = ''

  constructor(resource: PodResource, machine: Machine) {
    this.resource = resource
    this.machine = machine
    this.#network = `pod${++podCount}`
    this.ip = `10.244.1.${podCount}`
  }

  get name(): string {
    return this.resource.metadata.name
  }

  get isRunning(): boolean {
    return this.#child !== undefined && this.machine.isUp
  }

  get isReady(): boolean {
    return this.isRunning && this.#passesProbe
  }

  get #namespacePath(): string {
    return `/api/v1/namespaces/${this.resource.metadata.namespace}`
  }

  /** Runs the pod until it is deleted or its machine loses power. */
  async run(image: Image): Promise<void> {
    const net = this.#network
    await shell(`ip netns add ${net}; ip link add ${net} type veth peer name eth0 netns ${net}
      ip link set ${net} master pods up; ip -n ${net} link set lo up; ip -n ${net} link set eth0 up
      ip -n ${net} addr add ${this.ip}/16 dev eth0; ip -n ${net} route add default via ${GATEWAY}`)
    for (let startAt = 0; this.machine.isUp && (this.#child || !this.isDeleted); await sleep(200)) {
      if (this.isDeleted) this.#terminate()
      else if (!this.#child && performance.now() >= startAt) {
        await this.#start(image)
        // Like the kubelet, publish the address only after the container has started.
        await sleep(1000)
      }
      if (this.#child) startAt = performance.now() + RESTART_DELAY_MS
      await this.#report('Running')
    }
    // After a power failure, no peer may see the process exit.
    await shell(`ip link del ${net}; ip netns del ${net}`)
    this.#signal('SIGKILL')
    if (!this.machine.isUp) return
    await this.#report(this.exits.at(-1) === 0 ? 'Succeeded' : 'Failed')
    const options = { gracePeriodSeconds: 0, preconditions: { uid: this.resource.metadata.uid } }
    await api('DELETE', `${this.#namespacePath}/pods/${this.name}`, options).catch(this.#log)
  }

  readonly #log = (text: unknown): void => {
    const { namespace } = this.resource.metadata
    appendFileSync(`${LOGS}/pods.log`, `${new Date().toISOString()} ${namespace}/${this.name} ${text}\n`)
  }

  async #environment(): Promise<NodeJS.ProcessEnv> {
    const PATH = `${dirname(process.execPath)}:/usr/sbin:/usr/bin:/sbin:/bin`
    const env: NodeJS.ProcessEnv = { PATH, HOSTNAME: this.name }
    for (const { name, value, valueFrom } of this.resource.spec.containers[0].env) {
      const reference = valueFrom?.secretKeyRef
      if (reference) {
        const { data } = await api<Secret>('GET', `${this.#namespacePath}/secrets/${reference.name}`)
        const encoded = data[reference.key]
        if (encoded !== undefined) env[name] = atob(encoded)
        else if (!reference.optional) throw new Error(`the Secret lacks the key ${reference.key}`)
      } else if (valueFrom?.fieldRef?.fieldPath === 'spec.nodeName') env[name] = this.machine.name
      else if (value !== undefined) env[name] = value
      else throw new Error(`the source of the variable ${name} is not imitated`)
    }
    return env
  }

  /** Prepares the pod's files and volumes, and returns the commands that mount them. */
  async #mounts(): Promise<string[]> {
    const { metadata, spec } = this.resource
    const search = `${metadata.namespace}.svc.cluster.local svc.cluster.local cluster.local`
    const files = {
      '/etc/resolv.conf': `search ${search}\nnameserver ${DNS}\noptions ndots:5`,
      '/etc/hosts': `127.0.0.1 localhost\n${this.ip} ${this.name}`,
      '/proc/sys/kernel/random/boot_id': this.machine.bootId,
    }
    const commands = Object.entries(files).map(([target, content], index) => {
      writeFileSync(`${RUN}/${this.#network}.${index}`, `${content}\n`)
      return `mount --bind ${RUN}/${this.#network}.${index} ${target}`
    })
    for (const { name, mountPath } of spec.containers[0].volumeMounts ?? []) {
      const claim = spec.volumes?.find((volume) => volume.name === name)?.persistentVolumeClaim?.claimName
      if (claim === undefined) continue
      const { uid } = (await api('GET', `${this.#namespacePath}/persistentvolumeclaims/${claim}`)).metadata
      const { fsGroup } = spec.securityContext
      if (fsGroup) await shell(`chgrp ${fsGroup} ${RUN}/${uid}; chmod g+rwxs ${RUN}/${uid}`)
      commands.push(`mkdir -p ${mountPath}; mount --bind ${RUN}/${uid} ${mountPath}`)
    }
    return commands
  }

  async #start(image: Image): Promise<void> {
    const { containers, securityContext } = this.resource.spec
    const { runAsUser, runAsGroup, fsGroup = runAsGroup } = securityContext
    const user = `--reuid ${runAsUser} --regid ${runAsGroup} --groups ${fsGroup}`
    // A private root directory, so that a volume's mount point is not created on the machine.
    const root = `${RUN}/${this.#network}.root`
    const script = `mkdir -p ${root}; mount -t tmpfs -o mode=755 tmpfs ${root}
      for path in /bin /dev /etc /lib /lib64 /opt /proc /sbin /sys /usr ${RUN} "$NODE_DIRECTORY"; do
        if [ -d "$path" ]; then mkdir -p "${root}$path"; mount --rbind "$path" "${root}$path"; fi
      done
      exec chroot ${root} sh -ec '${(await this.#mounts()).join('; ')}; hostname ${this.name}; cd ${image.directory}
        exec setpriv ${user} --no-new-privs --bounding-set -all "$@"' sh "$@"`
    const unshare = ['unshare', '--mount', '--uts', '--pid', '--fork', '--kill-child', '--mount-proc']
    const line = [
      `--net=/run/netns/${this.#network}`,
      ...unshare,
      'sh',
      '-ec',
      script,
      'sh',
      ...image.command,
    ]
    const env = { ...(await this.#environment()), NODE_DIRECTORY: dirname(process.execPath) }
    const child = spawn('nsenter', line, { env, stdio: ['ignore', 'pipe', 'pipe'] })
    this.#child = child
    this.#passesProbe = false
    this.#isTerminating = false
    for (const stream of [child.stdout, child.stderr]) {
      createInterface(stream).on('line', (text) => {
        this.output.push(text)
        if (!text.startsWith('HELD')) this.#log(`| ${text}`)
      })
    }
    child.on('exit', (code) => {
      this.#child = undefined
      this.exits.push(code ?? 137)
      this.#log(`exit code ${code}`)
    })
    void this.#probe(containers[0].readinessProbe, (passes) => {
      this.#passesProbe = passes
      this.wasEverReady ||= passes
    })
    void this.#probe(containers[0].livenessProbe, (passes) => passes || this.#terminate())
  }

  async #probe(probe: Probe, report: (passes: boolean) => void): Promise<void> {
    const child = this.#child
    const { path, port } = probe.httpGet
    const named = this.resource.spec.containers[0].ports.find(({ name }) => name === port)
    for (let failures = 0; this.#child === child; await sleep(probe.periodSeconds * 1000)) {
      const url = `http://${this.ip}:${named?.containerPort ?? port}${path}`
      failures = await get(url, probe.timeoutSeconds * 1000).then(
        () => 0,
        () => failures + 1,
      )
      if (this.#child === child && (failures === 0 || failures >= probe.failureThreshold))
        report(failures === 0)
    }
  }

  #terminate(): void {
    const child = this.#child
    if (this.#isTerminating) return
    this.#isTerminating = true
    this.#log('SIGTERM')
    this.#signal('SIGTERM')
    const graceMs = this.resource.spec.terminationGracePeriodSeconds * 1000
    setTimeout(() => this.#child === child && this.#signal('SIGKILL'), graceMs)
  }

  /** Signals the container's first process, which is the child of `unshare`. */
  #signal(signal: NodeJS.Signals): void {
    const pid = this.#child?.pid
    if (pid === undefined) return
    try {
      process.kill(Number(readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8')) || pid, signal)
    } catch (error) {
      this.#log(error)
    }
  }

  async #report(phase: string): Promise<void> {
    const { metadata, spec } = this.resource
    const { name, image } = spec.containers[0]
    const ready = this.isReady
    const summary = `${phase} on ${this.machine.name} at ${this.ip}, ready: ${ready}, exits: ${this.exits.length}`
    if (summary === this.#reported || !this.machine.isUp) return
    this.#log(summary)
    const state = this.#child
      ? { running: { startedAt: timestamp() }, terminated: null }
      : { running: null, terminated: { exitCode: this.exits.at(-1) ?? 137 } }
    const conditions = Object.entries({ PodScheduled: true, ContainersReady: ready, Ready: ready }).map(
      ([type, holds]) => ({ type, status: holds ? 'True' : 'False', lastTransitionTime: timestamp() }),
    )
    const containerStatuses = [{ name, image, imageID: image, ready, restartCount: this.exits.length, state }]
    const status = { phase, podIP: this.ip, podIPs: [{ ip: this.ip }], conditions, containerStatuses }
    const path = `${this.#namespacePath}/pods/${this.name}/status`
    await api('PATCH', path, { metadata: { uid: metadata.uid }, status }).then(() => {
      this.#reported = summary
    }, this.#log)
  }
}
