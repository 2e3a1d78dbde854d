// Scenes with messages, each of which provokes one promise in a cluster where nothing else happens. Each returns its violations, and adds to
// `figures` what happened.
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { ask } from '../../../support/member-process.mjs'
import { act, freeAddresses, unlessTaken, withCast } from './cast.mjs'
import { compareLeave, compareMail, overtaken } from './checks.mjs'
import { Relay } from './relay.mjs'

const WORKER = { role: 'worker' }
/** So long that no call runs out of time only because the machine is busy. */
const TIMEOUT_MS = 30_000
/** Members that leave in one scene, and for how long each newcomer asks. */
const LEAVES = 10
const ASKS_MS = 300
/** Requests that wait for three workers, and how long each of them runs. */
const WAITING = 400
const WORK_MS = 10
/** So many later requests may run before one. Those that are on their way to a full member are overtaken rightly. */
const OVERTAKEN_MAX = WAITING / 4
/** How long TCP is blocked: longer than a member remembers the numbers of messages. */
const BLOCKED_MS = 70_000

const now = () => Number(process.hrtime.bigint())

function calls(start) {
  let cluster
  const ran = []
  const heard = []
  let open
  const opened = new Promise((resolve) => {
    open = resolve
  })
  const loop = monitorEventLoopDelay({ resolution: 10 })
  /** How a call ended. */
  const outcome = (id, call) =>
    call.then(
      () => ({ id }),
      ({ code, mayHaveRun }) => ({ id, code, mayHaveRun }),
    )
  const request = (topic, id) =>
    outcome(id, cluster.request({ tags: WORKER }, topic, id, { timeoutMs: TIMEOUT_MS }))
  const begin = async (options) => {
    cluster = await start(options)
    cluster.subscribe('mail', (id) => heard.push(id))
    cluster.respond('quick', (id) => void ran.push({ id }))
    const slow = async (id) => {
      ran.push({ id, at: now() })
      await opened
      await sleep(WORK_MS)
    }
    cluster.respond('slow', slow, { concurrency: 1, queueMax: 0 })
    return cluster.self.address
  }
  return {
    start: begin,
    waitFor: (members) => cluster.waitFor({ members, timeoutMs: TIMEOUT_MS }),
    /** Starts, and asks the workers from the first moment on. */
    async startAndAsk(options) {
      const address = await begin(options)
      const asked = []
      for (const until = performance.now() + ASKS_MS; performance.now() < until; await sleep(1)) {
        for (let n = 0; n < 3; n++) asked.push(request('quick', `${options.name}/${asked.length}`))
      }
      return { address, outcomes: await Promise.all(asked) }
    },
    askAll: (count) => Promise.all(Array.from({ length: count }, (_, id) => request('slow', id))),
    /** Slow requests end from now on. */
    open() {
      loop.enable()
      open()
    },
    send: (to, id) => outcome(id, cluster.send(to, 'mail', id, { timeoutMs: TIMEOUT_MS })),
    leave: () => cluster.leave(),
    ran: () => ran,
    heard: () => heard,
    /** How many copies of messages this member has not delivered. */
    copies: () => cluster.metrics().talk.mailKnown,
    blockedMs: () => loop.max / 1e6,
  }
}

/** Starts these members one after the other, and waits until they know each other. Returns their addresses. */
async function found(members, tagsOf) {
  const seeds = []
  for (const one of members) seeds.push(await one.call('start', { name: one.name, seeds, tags: tagsOf(one) }))
  await ask(members, 'waitFor', members.length)
  return seeds
}

/** Nothing fails, but again and again one of three workers leaves just as its successor starts and asks them. */
export const leave = (draw, figures) =>
  withCast(import.meta.url, async (hire) => {
    const workers = await hire(3)
    const addresses = await found(workers, () => WORKER)
    const outcomes = []
    const ran = []
    for (let n = 0; n < LEAVES; n++) {
      const [asker] = await hire(1)
      const at = draw(workers.length)
      const [leaver] = workers.splice(at, 1)
      addresses.splice(at, 1)
      const options = { name: asker.name, seeds: addresses, tags: WORKER }
      const [asked] = await Promise.all([
        sleep(draw(150)).then(() => asker.call('startAndAsk', options)),
        // As a program does, it ends as soon as it has left.
        sleep(draw(100)).then(async () => {
          await leaver.call('leave')
          ran.push(...(await leaver.call('ran')))
          await leaver.kill()
        }),
      ])
      outcomes.push(...asked.outcomes)
      workers.push(asker)
      addresses.push(asked.address)
    }
    ran.push(...(await ask(workers, 'ran')).flat())
    figures.leaves += LEAVES
    figures.askedAtLeaves += outcomes.length
    return compareLeave(outcomes, ran)
  })

/** Hundreds of requests are called while all workers are full. */
export const wait = (_draw, figures) =>
  withCast(import.meta.url, async (hire) => {
    const cast = await hire(4)
    const [asker, ...workers] = cast
    await found(cast, (one) => (one === asker ? {} : WORKER))
    // The requests go out at once, and the refusals come back meanwhile.
    const [outcomes] = await Promise.all([
      asker.call('askAll', WAITING),
      sleep(1_000).then(() => ask(cast, 'open')),
    ])
    const failed = outcomes.find(({ code }) => code !== undefined)
    if (failed !== undefined) return [`request ${failed.id} waited, and failed with ${failed.code}`]
    // A worker that stands still keeps the requests that try it, and the others go on.
    if (Math.max(...(await ask(cast, 'blockedMs'))) > 10 * WORK_MS) return []
    const { id, by } = overtaken((await ask(workers, 'ran')).flat())
    figures.queues++
    figures.overtakenBy = Math.max(figures.overtakenBy, by)
    return by > OVERTAKEN_MAX ? [`request ${id} of ${WAITING} ran after ${by} later ones`] : []
  })

/** TCP to a member is blocked, so messages reach it by datagram. Then TCP delivers the copies that it has held. */
export const deliverLate = (figures) =>
  withCast(import.meta.url, async (hire) => {
    const [sender, receiver] = await hire(2)
    const [advertise, bind] = await freeAddresses(2)
    const relay = new Relay()
    try {
      await relay.open(advertise, bind)
      await receiver.call('start', { name: receiver.name, bind, advertise })
      await sender.call('start', { name: sender.name, seeds: [advertise] })
      await ask([sender, receiver], 'waitFor', 2)
      const outcomes = []
      const talk = async (ms) => {
        for (const until = performance.now() + ms; performance.now() < until; await sleep(500)) {
          outcomes.push(await sender.call('send', receiver.name, outcomes.length))
        }
      }
      await talk(2_000)
      relay.block()
      await talk(BLOCKED_MS)
      const copies = await receiver.call('copies')
      relay.unblock()
      await talk(3_000)
      figures.lateCopies += (await receiver.call('copies')) - copies
      return compareMail(outcomes, await receiver.call('heard'))
    } catch (error) {
      return unlessTaken(error) ?? []
    } finally {
      relay.close()
    }
  })

if (import.meta.main) await act(calls)
