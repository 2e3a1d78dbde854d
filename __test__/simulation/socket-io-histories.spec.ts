import test from 'ava'
import { seeds } from '../support/seeded.ts'
import type { Verdict } from './socket-io-application.ts'
import { type Trouble, World } from './socket-io-model.ts'

const { Connections } = await import('../../ts/integrations/socket-io/recovery/connections.ts')
const { CopyCheck } = await import('../../ts/integrations/socket-io/recovery/copy-check.ts')
const { PacketLog } = await import('../../ts/integrations/socket-io/recovery/packet-log.ts')

const { first: FROM, count: SEEDS } = seeds(3)
const HISTORY_MS = 60_000

const GRACEFUL: Readonly<Record<string, readonly Trouble[]>> = {
  'no trouble': [],
  deployments: ['deploy', 'script'],
}

const FAULTS: Readonly<Record<string, readonly Trouble[]>> = {
  crashes: ['deploy', 'crash'],
  'pauses and blocked event loops': ['deploy', 'pause', 'block'],
  partitions: ['partition'],
  'deployments during partitions': ['deploy', 'partition'],
  'quiet clients beside silent servers': ['quiet', 'deploy', 'partition', 'pause'],
  'quiet clients and crashes': ['quiet', 'deploy', 'crash'],
  'requests that fail': ['deploy', 'busy'],
  'a full log': ['deploy', 'evict'],
  'all of it': ['deploy', 'script', 'crash', 'pause', 'block', 'partition'],
}

/** Plays a history again, and returns the events of the servers and of the client that a report names. */
async function trace(seed: number, troubles: readonly Trouble[], report: string): Promise<string> {
  const pattern = new RegExp(`^${/c\d/.exec(report)?.[0]}|starts|closes|side|^(crash|pause|block)`)
  const world = new World(seed, troubles)
  const lines: string[] = []
  world.log = (text) => pattern.test(text) && lines.push(`${world.time.toFixed(1)} ${text}`)
  await world.play(HISTORY_MS)
  return lines.join('\n')
}

for (const [name, troubles] of Object.entries({ ...GRACEFUL, ...FAULTS })) {
  const isGraceful = name in GRACEFUL
  test.serial(
    `${isGraceful ? 'every client recovers, with' : 'a recovered client has'} its latest rooms and each packet once: ${name}`,
    async (t) => {
      t.timeout(SEEDS * 60_000)
      let [recovered, failed] = [0, 0]
      for (let seed = FROM; seed < FROM + SEEDS; seed++) {
        const verdict = await new World(seed, troubles).play(HISTORY_MS)
        const wrong = [...verdict.wrong, ...(isGraceful ? verdict.failed : [])]
        if (wrong[0] !== undefined) t.log(await trace(seed, troubles, wrong[0]))
        t.deepEqual(wrong, [], `seed ${seed}`)
        if (isGraceful) {
          t.true(Math.max(...verdict.waitsMs) < 2_000, `seed ${seed}: a reconnect waited for a timeout`)
          t.true(verdict.offsetEvents < verdict.recovered / 10, `seed ${seed}: offset events are not rare`)
        }
        recovered += verdict.recovered
        failed += verdict.failed.length
      }
      t.true(recovered > 30 * SEEDS && recovered > failed, `${recovered} recovered, ${failed} failed`)
    },
  )
}

/** Replaces a method of recovery, and resolves with whether a history then has the expected fault. */
async function isNoticed<T extends object>(
  prototype: T,
  replacement: Partial<T>,
  troubles: readonly Trouble[],
  hasFault: (verdict: Verdict) => boolean,
): Promise<boolean> {
  const original = Object.getOwnPropertyDescriptors(prototype)
  Object.assign(prototype, replacement)
  try {
    for (let seed = 1; seed <= 40; seed++)
      if (hasFault(await new World(seed, troubles).play(HISTORY_MS))) return true
    return false
  } finally {
    Object.defineProperties(prototype, original)
  }
}

const reports =
  (what: string) =>
  ({ wrong }: Verdict): boolean =>
    wrong.some((line) => line.startsWith(what))

test.serial('the checker notices a repeated packet', async (t) => {
  t.true(await isNoticed(Connections.prototype, { thatHave: () => [] }, ['deploy'], reports('repeated')))
})

test.serial('the checker notices stale rooms', async (t) => {
  t.true(
    await isNoticed(
      CopyCheck.prototype,
      { run: async () => 'unused' },
      ['quiet', 'deploy', 'partition'],
      reports('stale'),
    ),
  )
})

test.serial('the checker notices a deployment that costs a session', async (t) => {
  t.true(
    await isNoticed(
      PacketLog.prototype,
      { addCopy: () => {} },
      ['deploy'],
      ({ failed }) => failed.length > 0,
    ),
  )
})

test.serial('an idle server forgets the senders that have closed', async (t) => {
  const world = new World(1, ['deploy', 'script'])
  await world.play(20_000)
  await world.run(30_000)
  const open = world.servers.filter(({ isListening }) => isListening)
  t.true(world.hosts.length > open.length + 5)
  for (const { io } of open) {
    const { log } = (io.sockets.adapter as unknown as { recovery: { log: InstanceType<typeof PacketLog> } })
      .recovery
    t.true(log.heard().length <= open.length)
  }
})
