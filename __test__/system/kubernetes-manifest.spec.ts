import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'
import { parse, parseAllDocuments } from 'yaml'
import { Cluster } from '../../ts/index.ts'
import { scratch } from '../support/backups.ts'
import { hearsay } from '../support/cli.ts'
import { freePort } from '../support/ports.mjs'
import { until } from '../support/until.ts'

const example = new URL('../../examples/deployment/', import.meta.url)
const manifest = readFileSync(new URL('kubernetes.yaml', example), 'utf8')
const resources = parseAllDocuments(manifest).map((document) => document.toJS())
const specOf = (kind: string) => resources.find((resource) => resource.kind === kind)?.spec
const { replicas, template: pod } = specOf('Deployment')
const statefulSet = parseAllDocuments(readFileSync(new URL('statefulset.yaml', example), 'utf8'))
  .map((document) => document.toJS())
  .find(({ kind }) => kind === 'StatefulSet').spec

/** The variables that a pod gets from its node, and from the Secret that the manifest's comment creates. */
function injectedVariables(nodeName: string): Record<string, string> {
  const secret = /create secret generic (\S+)/.exec(manifest)?.[1]
  const values = new Map([['spec.nodeName', nodeName]])
  for (const [, key] of manifest.matchAll(/--from-literal=([\w-]+)=/g))
    values.set(`${secret}/${key}`, randomBytes(32).toString('base64'))
  const variables: Record<string, string> = {}
  for (const { name, valueFrom } of pod.spec.containers[0].env) {
    if (valueFrom === undefined) continue
    const { fieldRef, secretKeyRef } = valueFrom
    const value = values.get(fieldRef?.fieldPath ?? `${secretKeyRef.name}/${secretKeyRef.key}`)
    if (value === undefined) throw new Error(`${name} has no source`)
    variables[name] = value
  }
  return variables
}

test('the pods are spread over nodes and zones', (t) => {
  const spread = { maxSkew: 1, labelSelector: { matchLabels: pod.metadata.labels } }
  t.true(replicas >= 3)
  t.like(pod.spec.topologySpreadConstraints, [
    {
      ...spread,
      topologyKey: 'kubernetes.io/hostname',
      whenUnsatisfiable: 'DoNotSchedule',
      nodeTaintsPolicy: 'Honor',
    },
    { ...spread, topologyKey: 'topology.kubernetes.io/zone', whenUnsatisfiable: 'ScheduleAnyway' },
  ])
})

test('the Deployment rolls out at the pace that the manual calls safe', (t) => {
  const manual = readFileSync(new URL('../../docs/reference/restarts.md', import.meta.url), 'utf8')
  const seconds = Number(/pause for at least (\d+) s after each replacement/.exec(manual)?.[1])
  t.is(specOf('Deployment').minReadySeconds, seconds)
})

test('the disruption budget allows one eviction of these pods at a time', (t) => {
  t.deepEqual(specOf('PodDisruptionBudget'), {
    maxUnavailable: 1,
    selector: { matchLabels: pod.metadata.labels },
  })
})

test('both manifests meet the restricted Pod Security Standard, and get no variables from Services', (t) => {
  const [, user] = /^USER (\d+)/m.exec(readFileSync(new URL('Dockerfile', example), 'utf8')) ?? []
  for (const { spec } of [pod, statefulSet.template]) {
    t.like(spec, {
      enableServiceLinks: false,
      securityContext: {
        runAsNonRoot: true,
        runAsUser: Number(user),
        seccompProfile: { type: 'RuntimeDefault' },
      },
      containers: [{ securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ['ALL'] } } }],
    })
  }
})

test('both manifests and the Compose file form a new cluster only from all their replicas', (t) => {
  for (const { replicas, template } of [specOf('Deployment'), statefulSet]) {
    const { env } = template.spec.containers[0]
    const expected = env.find(({ name }: { name: string }) => name === 'HEARSAY_BOOTSTRAP_EXPECT')
    t.is(expected?.value, String(replicas))
  }
  const { api } = parse(readFileSync(new URL('compose.yaml', example), 'utf8')).services
  t.is(api.environment.HEARSAY_BOOTSTRAP_EXPECT, String(api.deploy.replicas))
})

test('a rollout starts too few pods to form a cluster of their own, and keeps the old ones', (t) => {
  const { maxSurge, maxUnavailable } = specOf('Deployment').strategy.rollingUpdate
  t.is(maxUnavailable, 0)
  t.true(maxSurge + specOf('PodDisruptionBudget').maxUnavailable < replicas)
  t.is(statefulSet.updateStrategy, undefined, 'the default replaces one pod at a time')
})

test("the StatefulSet's pods start together, store on their volumes and answer their probes", async (t) => {
  const { securityContext, containers } = statefulSet.template.spec
  const [{ env, volumeMounts, livenessProbe, readinessProbe }] = containers
  const { value: path } = env.find(({ name }: { name: string }) => name === 'STORAGE_PATH')
  t.is(statefulSet.podManagementPolicy, 'Parallel')
  t.is(securityContext.fsGroup, securityContext.runAsGroup)
  t.is(volumeMounts[0].name, statefulSet.volumeClaimTemplates[0].metadata.name)
  t.true(path.startsWith(`${volumeMounts[0].mountPath}/`))
  t.deepEqual(livenessProbe, pod.spec.containers[0].livenessProbe)
  t.like(readinessProbe, pod.spec.containers[0].readinessProbe)

  const STORAGE_PATH = join(scratch(t), path)
  const server = spawn(process.execPath, [fileURLToPath(new URL('server.mjs', example))], {
    env: { ...process.env, HEARSAY_BIND: '127.0.0.1:0', PORT: '0', STORAGE_PATH },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  t.teardown(async () => {
    if (server.kill('SIGKILL')) await once(server, 'exit')
  })
  const [, port] = /port (\d+)/.exec(String(await once(server.stdout, 'data'))) ?? []
  t.true(existsSync(STORAGE_PATH))
  for (const probe of ['/healthz', livenessProbe.httpGet.path, readinessProbe.httpGet.path])
    await until(async () => (await fetch(`http://127.0.0.1:${port}${probe}`)).ok)
})

test("commands in a pod have full access, and the member's zone is its node", async (t) => {
  const variables = injectedVariables('node-7')
  const port = String(await freePort())
  const local = {
    HEARSAY_SEEDS: '',
    HEARSAY_BIND: '127.0.0.1:0',
    METRICS_HOST: '127.0.0.1',
    METRICS_PORT: port,
    PORT: '0',
  }
  const server = spawn(process.execPath, [fileURLToPath(new URL('server.mjs', example))], {
    env: { ...process.env, ...variables, ...local },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  t.teardown(() => server.kill('SIGKILL'))
  await Promise.race([once(server.stdout, 'data'), once(server, 'exit')])
  const inPod = { ...variables, HEARSAY_HTTP: `127.0.0.1:${port}` }
  const reader = { ...inPod, HEARSAY_TOKEN: variables.HEARSAY_READ_TOKEN ?? '' }
  const write = ['kv', 'set', 'flag', '1']
  t.like(await hearsay(write, inPod), { code: 0 })
  t.not((await hearsay(write, reader)).code, 0)
  t.regex((await hearsay(['members', '--json'], reader)).stdout, /"zone": ?"node-7"/)
})

test('a pod that has joined is ready only once its seed has resolved, and stays ready without DNS', async (t) => {
  await using peer = await Cluster.start({ cluster: 'api' })
  const dnsIsUp = join(scratch(t), 'dns-is-up')
  // Only the example's own lookups fail, so the member joins as it would through a saved peer.
  const fakeDns = `
    import dns from 'node:dns/promises'
    import { access } from 'node:fs/promises'
    import { syncBuiltinESMExports } from 'node:module'
    dns.lookup = () => access(${JSON.stringify(dnsIsUp)})
    syncBuiltinESMExports()`
  const preload = `--import=data:text/javascript,${encodeURIComponent(fakeDns)}`
  const server = spawn(process.execPath, [preload, fileURLToPath(new URL('server.mjs', example))], {
    env: { ...process.env, HEARSAY_BIND: '127.0.0.1:0', HEARSAY_SEEDS: peer.self.address, PORT: '0' },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  t.teardown(() => server.kill('SIGKILL'))
  const [, port] = /port (\d+)/.exec(String(await once(server.stdout, 'data'))) ?? []
  const isReady = async () => (await fetch(`http://127.0.0.1:${port}/readyz`)).ok
  await peer.ready({ members: 2, timeoutMs: 60_000 })
  await peer.state.setAndSpread('joined', true, { timeoutMs: 60_000 })
  t.false(await isReady())
  writeFileSync(dnsIsUp, '')
  await until(isReady)
  rmSync(dnsIsUp)
  t.true(await isReady())
})
