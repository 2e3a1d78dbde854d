// Random histories of requests to a group whose members are mostly full. The checks follow "Load balancing"
// in docs/guides/rpc.md.
import '../support/virtual-time.ts'
import { HearsayError } from '../../ts/common/errors.ts'
import type { Member } from '../../ts/common/member.ts'
import { NO_DELAY } from '../../ts/common/round-trips.ts'
import { Semaphore } from '../../ts/common/semaphore.ts'
import { sleep } from '../../ts/common/timers.ts'
import { LoadBalancer, type SendRequest } from '../../ts/messages/balancer.ts'
import { viewWithoutReports } from '../support/peer-view.ts'
import { Loop } from '../support/virtual-time.ts'

/** What was wrong in a history, and how many requests were refused in it. */
export interface Verdict {
  wrong: string[]
  refused: number
}

/**
 * Bursts of requests go to members of which each answers after a time of its own, so refusals come in any
 * order. Some callers give up. With `changes`, members come and go, and have no responder at first.
 *
 * A request that is on its way may be overtaken. One that waits at the caller may not: no later one is sent
 * before it.
 */
export async function history(seed: number, { changes = false }): Promise<Verdict> {
  const loop = new Loop(seed)
  const verdict: Verdict = { wrong: [], refused: 0 }
  const workers = new Map<string, { places: Semaphore; awayMs: number; respondsAt: number }>()
  let started = 0
  const start = (): void => {
    workers.set(`m${started++}`, {
      places: new Semaphore({ concurrency: loop.choose([1, 1, 3]), queueMax: loop.choose([0, 0, 2]) }),
      awayMs: loop.choose([0.2, 5, 60]),
      respondsAt: changes ? loop.time + loop.upTo(300) : 0,
    })
  }
  for (let n = loop.upTo(4); n >= 0; n--) start()
  const groups = new LoadBalancer({
    name: 'caller',
    limitReached: () => {},
    view: viewWithoutReports(),
    roundTrips: NO_DELAY,
    members: () => [...workers.keys()].map((name) => ({ name, liveness: 'alive', tags: {} }) as Member),
    load: (name) => workers.get(name)?.places.load ?? 0,
    random: loop.random,
  })
  for (let n = changes ? 3 : 0; n > 0; n--) {
    loop.at(loop.upTo(1_000), () => {
      if (loop.upTo(2) < 1) workers.delete(loop.choose([...workers.keys()]))
      start()
    })
  }

  const waiting = new Set<number>()
  const underWay = new Set<number>()
  const open = new Set<number>()
  const runs: number[] = []
  const workMs = loop.choose([5, 100])
  /**
   * What comes within a millisecond is read in one turn of the event loop, as the addon hands it over in
   * batches.
   */
  let batch: (() => void)[] = []
  const arrival = (): Promise<void> =>
    new Promise((resolve) => {
      if (batch.push(resolve) > 1) return
      loop.at(1, () => {
        for (const arrive of batch) arrive()
        batch = []
      })
    })
  const send =
    (request: number): SendRequest =>
    async (name) => {
      waiting.delete(request)
      underWay.add(request)
      const first = Math.min(...waiting)
      if (first < request) verdict.wrong.push(`request ${request} was sent while ${first} waited`)
      const worker = workers.get(name)
      await sleep(loop.upTo(worker?.awayMs ?? 0))
      let refusal: HearsayError | undefined
      if (worker === undefined || !workers.has(name))
        refusal = new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', 'left')
      else if (loop.time < worker.respondsAt)
        refusal = new HearsayError('ERR_HEARSAY_NO_ANSWER', 'no responder')
      else if (!(await worker.places.acquire())) refusal = new HearsayError('ERR_HEARSAY_BUSY', 'full')
      else {
        runs.push(request)
        await sleep(loop.upTo(workMs))
        worker.places.release()
      }
      await sleep(loop.upTo(worker?.awayMs ?? 0))
      await arrival()
      if (refusal === undefined) return name
      verdict.refused++
      underWay.delete(request)
      // Within its batch a refusal may be read after an answer that makes room for another request.
      loop.at(0, () => open.has(request) && !underWay.has(request) && waiting.add(request))
      throw refusal
    }

  let calls = 0
  const call = async (): Promise<void> => {
    const request = calls++
    const caller = new AbortController()
    if (loop.upTo(10) < 1) loop.at(loop.upTo(500), () => caller.abort())
    open.add(request)
    waiting.add(request)
    const options = { timeoutMs: 60_000, signal: caller.signal }
    const error = await groups.request({ tags: {} }, 'work', options, send(request)).then(
      () => undefined,
      (error: Error) => error,
    )
    open.delete(request)
    waiting.delete(request)
    const ran = runs.filter((run) => run === request).length
    const isRight = error === undefined ? ran === 1 : ran === 0 && caller.signal.aborted
    if (!isRight) verdict.wrong.push(`request ${request} ran ${ran} times, and ended with ${error}`)
  }
  for (let bursts = 0; bursts < 4; bursts++) {
    loop.at(loop.upTo(600), () => {
      for (let n = loop.upTo(20); n > 0; n--) void call()
    })
  }
  await loop.run(120_000)
  if (open.size > 0) verdict.wrong.push(`requests ${[...open]} have not ended`)
  return verdict
}
