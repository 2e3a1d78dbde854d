// Takes the Deployment and the StatefulSet through the same steps, side by side on three nodes and under load.
// main.ts starts this program as the first process of new namespaces.
import { randomBytes } from 'node:crypto'
import { inspect } from 'node:util'
import { buildImage } from './image.ts'
import { ask, overlaps } from './load.ts'
import type { Job } from './main.ts'
import { Nodes } from './nodes.ts'
import { api, eventually, prepareMachine, RUN, shell, startPlane } from './plane.ts'
import type { Secret } from './resources.ts'
import { isListening, Workload } from './workload.ts'

const RUN_MAX_MS = 20 * 60_000

// The first process of a PID namespace gets only the signals that it handles.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))
setTimeout(() => {
  throw new Error(`the run has not finished within ${RUN_MAX_MS / 60_000} minutes`)
}, RUN_MAX_MS)

const { library, logs } = JSON.parse(process.argv[2] ?? '') as Job
prepareMachine(logs)
const image = await buildImage(library, `${RUN}/image`)
await startPlane()
const nodes = new Nodes(image)
for (const name of ['node-1', 'node-2', 'node-3']) await nodes.add(name)
const deployment = new Workload('deployment', 'kubernetes.yaml', nodes)
const statefulSet = new Workload('statefulset', 'statefulset.yaml', nodes)
const workloads = [deployment, statefulSet]
let [passed, failed] = [0, 0]

function exit(): never {
  console.log(`${passed} passed, ${failed} failed, in ${process.uptime().toFixed(0)} s`)
  process.exit(failed === 0 ? 0 : 1)
}

/** Runs `work` for one workload, and prints the result. Returns false if the next step cannot follow. */
async function check(
  name: string,
  workload: Workload,
  work: (workload: Workload) => Promise<unknown>,
  mayFailRequests: boolean,
): Promise<boolean> {
  const title = `${workload.kind}: ${name}`
  const began = performance.now()
  try {
    workload.load.start()
    await work(workload)
    const { succeeded, failures, violations } = await workload.load.finish(workload.ready)
    const crashed = workload.pods.filter(
      ({ exits, machine }) => machine.isUp && exits.some((code) => code !== 0),
    )
    const faults = new Set([
      ...violations,
      ...overlaps(workload.pods),
      ...crashed.map((pod) => `${pod.name} exited with ${pod.exits}`),
      ...(mayFailRequests ? [] : failures),
    ])
    const seconds = ((performance.now() - began) / 1000).toFixed(0)
    const requests = `${failures.length} of ${succeeded + failures.length} requests failed`
    console.log(`${faults.size === 0 ? 'ok  ' : 'FAIL'} ${title}, ${seconds} s, ${requests}`)
    for (const fault of [...faults].slice(0, 10)) console.log(`     ${fault}`)
    if (faults.size === 0) passed++
    else failed++
    return true
  } catch (error) {
    console.log(`FAIL ${title}\n${inspect(error)}\n${await workload.kubectl('get pods -o wide')}`)
    for (const { name, output } of workload.pods.slice(-4))
      for (const line of output.filter((text) => !text.startsWith('HELD')).slice(-5))
        console.log(`${name}: ${line}`)
    failed++
    return false
  }
}

async function step(
  name: string,
  work: (workload: Workload) => Promise<unknown>,
  { mayFailRequests = false } = {},
): Promise<void> {
  const results = await Promise.all(workloads.map((workload) => check(name, workload, work, mayFailRequests)))
  if (results.includes(false)) exit()
}

function expectSpread({ ready }: Workload): void {
  const names = ready.map(({ machine }) => machine.name)
  if (new Set(names).size !== 3) throw new Error(`the pods are not on three nodes: ${names}`)
}

async function coordinatorNode({ ready }: Workload): Promise<string> {
  const coordinator = await ask<string>(ready[0]?.ip ?? '', '/coordinator')
  const pod = ready.find(({ name }) => name === coordinator)
  if (pod === undefined) throw new Error(`the lock coordinator ${coordinator} is no ready pod`)
  return pod.machine.name
}

await step('first apply', async (workload) => {
  await workload.apply()
  await workload.settle()
  expectSpread(workload)
})

// Requests reach a lost pod until Kubernetes notices the loss. It never replaces a StatefulSet's pod on a lost node.
const lostNode = await coordinatorNode(deployment)
nodes.powerOff(lostNode)
await step(
  'node loss',
  async (workload) => {
    await eventually('the lost pod is evicted', async () =>
      (await workload.kubectl('get pods -o jsonpath={..deletionTimestamp}')).includes('Z'),
    )
    await workload.settle(workload === deployment ? 3 : 2)
  },
  { mayFailRequests: true },
)

await nodes.powerOn(lostNode)
await step('return of the node', (workload) => workload.settle())

await step('rollout', async (workload) => {
  const old = workload.ready
  await workload.rollOut('restart')
  if (old.some(({ isRunning }) => isRunning)) throw new Error('an old pod is still running')
  expectSpread(workload)
})

const drainedNode = await coordinatorNode(statefulSet)
const drain = shell(`kubectl drain ${drainedNode} --timeout=120s`)
await step('drain', async (workload) => {
  await drain
  await workload.settle()
})
await shell(`kubectl uncordon ${drainedNode}`)

await step('wrong key', async (workload) => {
  const secret = `/api/v1/namespaces/${workload.kind}/secrets/hearsay`
  const { data } = await api<Secret>('GET', secret)
  const [oldest] = workload.ready.sort((a, b) => a.name.localeCompare(b.name))
  const before = workload.pods.length
  // A pod that restarts during the stalled rollout reads the wrong key too, and meets the first new pod.
  const unready = await workload.expectStall(2, async () => {
    await api('PATCH', secret, { stringData: { key: randomBytes(32).toString('base64') } })
    await workload.kubectl(`rollout restart ${workload.kind}/api`)
    await eventually('the first new pod listens', () => workload.pods.slice(before).some(isListening))
    await workload.kubectl(`delete pod ${oldest?.name}`)
  })
  await api('PATCH', secret, { data })
  await workload.kubectl(`delete pod --wait=false ${unready.map(({ name }) => name).join(' ')}`)
  await workload.rollOut('undo')
})

await step('wrong seed', async (workload) => {
  await workload.expectStall(1, () =>
    workload.kubectl(`set env ${workload.kind}/api HEARSAY_SEEDS=api-member:7946`),
  )
  await workload.rollOut('undo')
})

exit()
