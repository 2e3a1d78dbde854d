// `npm run test:system -- netns [--members 5,20] [--long] [--short] [--profile lan]`: processes in network namespaces that this run makes and removes.
// One JSON object per step and line; exit code 1 if a step fails. Needs root, iproute2 and nftables; where namespaces cannot be made
// it says why and that all is skipped, and ends with 0. `--probe` only looks whether they can: if not, it ends with 2.
// `--only TEXT,TEXT` runs the steps whose names contain one of the texts, after the join.
// `--networks` runs the cases of netns/addresses.mjs, outages.mjs, paths.mjs and ports.mjs instead, `--starts` those of netns/starts.mjs,
// `--exits` those of netns/exits.mjs, and `--case TEXT` those of them whose names contain the text.
import { parseArgs } from 'node:util'
import { addresses } from './addresses.mjs'
import { Cluster } from './cluster.mjs'
import { exits } from './exits.mjs'
import { Lab, obstacle } from './lab.mjs'
import { outages } from './outages.mjs'
import { paths } from './paths.mjs'
import { ports } from './ports.mjs'
import { starts } from './starts.mjs'
import * as steps from './steps.mjs'

const flag = { type: 'boolean' }
const text = { type: 'string', default: '' }
const modes = { long: flag, short: flag, built: flag, probe: flag, networks: flag, starts: flag, exits: flag }
const choices = { members: { type: 'string', default: '5,20' }, profile: { type: 'string' } }
const { values } = parseArgs({ options: { ...modes, ...choices, case: text, only: text } })

const why = obstacle()
if (why !== undefined) {
  console.log(JSON.stringify({ step: 'namespaces', skipped: why }))
  process.exit(values.probe ? 2 : 0)
}
if (values.probe) process.exit(0)
if (!values.short && !values.built) {
  const { setup } = await import('../../../scripts/build/setup.mjs')
  await setup()
}

/**
 * Longest times from a heal to full views and to equal Merkle roots, ms. From ten members on they are those that the simulator
 * requires. With fewer members, it may happen that none of them contacts the other side in the first round (5 s), so there must be
 * time for two rounds and a second.
 */
const bounds = (count) => (count < 10 ? [11_000, 13_000] : [6_000, 8_000])

const plan = values.short
  ? [
      ['join', (c) => steps.join(c)],
      ['split', (c) => steps.split(c, { ms: 6_000, keys: 50 })],
      ['one-way cut', (c) => steps.split(c, { ms: 1_000, oneWay: true, keys: 5 })],
      ['loss 20 %', (c) => steps.loss(c, { share: 0.2, ms: 2_000 })],
      ['kill, leave', (c) => steps.endAndRestart(c, ['kill', 'leave'])],
      ['refused for 1 s', (c) => steps.refuse(c, { ms: 1_000 })],
      ['stopped for 2 s', (c) => steps.suspend(c, { ms: 2_000 })],
      ['same name elsewhere', (c) => steps.restartElsewhere(c)],
    ]
  : [
      ['join', (c) => steps.join(c, { restMs: 15_000 })],
      ['split 60 s', (c) => steps.split(c, { ms: 60_000, buried: true, account: true })],
      ['split 10 s', (c) => steps.split(c, { ms: 10_000 })],
      ['one-way cut 20 s', (c) => steps.split(c, { ms: 20_000, oneWay: true })],
      ['loss 20 %', (c) => steps.loss(c, { share: 0.2, ms: 30_000 })],
      ['leave, kill', (c) => steps.endAndRestart(c, ['leave', 'kill'])],
      ['kill, leave', (c) => steps.endAndRestart(c, ['kill', 'leave'])],
      ['term, stop', (c) => steps.endAndRestart(c, ['term', 'stop'])],
      ['stop, term, kill', (c) => steps.endAndRestart(c, ['stop', 'term', 'kill'])],
      ['started again at once', (c) => steps.restartAtOnce(c)],
      ['loss 30 %', (c) => steps.loss(c, { share: 0.3, ms: 60_000 })],
      ['refused, half', (c) => steps.refuse(c, { ms: 3_500 })],
      ['refused, one', (c) => steps.refuse(c, { ms: 3_500, last: true })],
      ['refused and reset, one', (c) => steps.refuse(c, { ms: 2_000, last: true, resets: true })],
      ['sidecar restarts', (c) => steps.sidecar(c)],
      ['stopped for 2 s', (c) => steps.suspend(c, { ms: 2_000 })],
      ['stopped for 3 s', (c) => steps.suspend(c, { ms: 3_000 })],
      ['stopped for 10 s', (c) => steps.suspend(c, { ms: 10_000, mayDie: true })],
      ...(values.long ? [['stopped for 60 s', (c) => steps.suspend(c, { ms: 60_000, mayDie: true })]] : []),
      ['same name elsewhere', (c) => steps.restartElsewhere(c)],
      ['address changes', (c) => steps.changeAddress(c)],
    ]

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => process.exit(1))

let ok = true
/** Runs a step or case, and prints what it has found. */
async function attempt(line, act) {
  const began = performance.now()
  const found = await act().catch((error) => ({ ok: false, error: error.message }))
  const seconds = Math.round((performance.now() - began) / 100) / 10
  const whole = { ok: true, ...line, ...found, seconds }
  console.log(JSON.stringify(whole))
  ok &&= whole.ok
  return whole
}

async function runCases() {
  const cases = {
    ...(values.networks && { ...addresses, ...outages, ...paths, ...ports }),
    ...(values.starts && starts),
    ...(values.exits && exits),
  }
  const waiting = Object.entries(cases).filter(([step]) => step.includes(values.case))
  ok = waiting.length > 0
  const work = async () => {
    for (let next = waiting.shift(); next !== undefined; next = waiting.shift()) {
      const [step, act] = next
      const lab = new Lab()
      await attempt({ step }, () => act(lab))
      await lab.close()
    }
  }
  // Members that start alone mostly wait, so several of these cases run at a time.
  await Promise.all(Array.from({ length: values.networks ? 1 : 4 }, work))
}

async function runSteps(members) {
  const only = values.only.split(',')
  const chosen = plan.filter(([step]) => step === 'join' || only.some((text) => step.includes(text)))
  const cluster = new Cluster(members, {
    profile: values.profile ?? (values.short ? 'local' : 'lan'),
    idleMs: values.short ? 1_000 : 5_000,
  })
  for (const [step, act] of chosen) {
    const { error } = await attempt({ step, members }, async () => {
      const found = await act(cluster)
      if (!step.startsWith('split') || values.short) return found
      const [viewsMs, rootsMs] = bounds(members)
      const isInTime = found.viewsMs <= viewsMs && found.rootsMs <= rootsMs
      return { ...found, required: { viewsMs, rootsMs, idleAgainMs: 30_000 }, ok: isInTime }
    })
    // The next steps need a cluster in which all members know each other.
    if (error !== undefined) break
  }
  await cluster.close()
}

if (values.networks || values.starts || values.exits) await runCases()
else for (const members of values.members.split(',')) await runSteps(Number(members))
process.exit(ok ? 0 : 1)
