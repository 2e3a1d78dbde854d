import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import test from 'ava'
import { parseAllDocuments } from 'yaml'
import { hearsay } from '../support/cli.js'
import { freePort } from '../support/ports.mjs'

const example = new URL('../../examples/deployment/', import.meta.url)
const manifest = readFileSync(new URL('kubernetes.yaml', example), 'utf8')
const resources = parseAllDocuments(manifest).map((document) => document.toJS())
const specOf = (kind: string) => resources.find((resource) => resource.kind === kind)?.spec
const { replicas, template: pod } = specOf('Deployment')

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

test('the disruption budget allows one eviction of these pods at a time', (t) => {
  t.deepEqual(specOf('PodDisruptionBudget'), {
    maxUnavailable: 1,
    selector: { matchLabels: pod.metadata.labels },
  })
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
