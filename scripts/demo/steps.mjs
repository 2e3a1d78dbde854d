// The steps of the demo. Each returns its figures or throws; a step that throws is not ok, and the demo exits with 1.
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { ask, MemberProcess } from '../../__test__/support/member-process.mjs'
import { check, sum, until } from '../../__test__/support/until.mjs'
import { MEMBER } from './build.mjs'
import { silence, THRESHOLD } from './silence.mjs'

const OPTIONS = { profile: 'lan', failureDetector: { threshold: THRESHOLD } }
const startMember = (name, seeds) => MemberProcess.start(name, seeds, OPTIONS, [process.execPath, MEMBER])

const LOCK = 'invoices'
const RING_KEYS = 10_000
const COMMON_KEYS = 400
const SIDE_KEYS = 20
const VALUE = 'x'.repeat(100)

const views = (members) => ask(members, 'view')
/** Waits until `holds` is true of the views of these members. */
const untilViews = (members, what, timeoutMs, holds) =>
  until(what, timeoutMs, async () => holds(await views(members)))
const allSee = (count) => (all) => all.every((view) => view.size === count)
const allHold = (member, liveness) => (all) =>
  all.every((view) => view.members.some((m) => m.name === member.name && m.liveness === liveness))
const sameRoots = (all) => new Set(all.map((view) => view.root)).size === 1

async function join(demo) {
  const start = Date.now()
  const [first, ...rest] = demo.names
  demo.members.push(await startMember(first, []))
  demo.screen.line(`${first} listens on ${demo.members[0].address}, the seed of the others`)
  demo.members.push(...(await Promise.all(rest.map((name) => startMember(name, [demo.members[0].address])))))
  await untilViews(demo.members, 'five members in every view', 15_000, allSee(5))
  await untilViews(demo.members, 'equal roots', 15_000, sameRoots)
  demo.screen.line(
    `five processes, each sees all five members: ${demo.members.map((m) => `${m.name}=${m.pid}`).join(' ')}`,
  )
  return { members: 5, fullViewsMs: Date.now() - start }
}

async function spread(demo) {
  await ask(demo.members, 'seen')
  const writers = demo.members.slice(0, 3)
  const keys = writers.map((m) => `greeting/${m.name}`)
  const written = await Promise.all(writers.map((m, i) => m.call('set', [[keys[i], { from: m.name }]])))
  const start = Math.min(...written.map((w) => w.at))
  await until('keys on every member', 5_000, async () => {
    const found = await ask(demo.members, 'get', keys)
    return found.every((values) => values.every((value, i) => value?.from === writers[i].name))
  })
  const rootsMs = await untilViews(demo.members, 'equal roots', 5_000, sameRoots)
  const seen = await ask(demo.members, 'seen')
  const times = seen.flatMap((s) => s.changes.filter((c) => keys.includes(c.key)).map((c) => c.at - start))
  check(times.length === 15, `${times.length} changes were observed, expected 15`)
  const slowestMs = Math.max(...times)
  const [{ root }] = await views(demo.members.slice(0, 1))
  demo.screen.line(`three keys written on three members, read on all five after ${slowestMs} ms`)
  demo.screen.line(`all five Merkle roots are ${root.slice(0, 16)}...`)
  return { keys: 3, members: 5, slowestMs, rootsMs, root, rootsEqual: true }
}

async function crash(demo) {
  await untilViews(demo.members, 'five members again', 30_000, allSee(5))
  const [victim, waiter] = [demo.members[4], demo.members[1]]
  const first = await victim.call('lock', LOCK, { timeoutMs: 60_000 })
  demo.screen.line(`${victim.name} has rejoined, and holds the lock '${LOCK}' with token ${first.token}`)
  await ask(demo.members, 'seen')
  const survivors = demo.members.slice(0, 4)
  const kill = async () => {
    demo.screen.line(`${waiter.name} waits for the lock`)
    await sleep(500)
    const at = Date.now()
    await demo.members.pop().kill()
    demo.screen.line(
      `${victim.name} (pid ${victim.pid}) was killed; its closed connections reveal that before phi does`,
    )
    return at
  }
  const [second, killedAt] = await Promise.all([waiter.call('lock', LOCK, { timeoutMs: 60_000 }), kill()])
  check(second.at >= killedAt, 'the lock had two holders')
  check(second.token > first.token, 'the fencing token did not increase')
  const deaths = []
  await until('death known to all survivors', 30_000, async () => {
    const events = (await ask(survivors, 'seen')).flatMap(({ members }) => members)
    deaths.push(...events.filter(({ type, name }) => type === 'memberDied' && name === victim.name))
    return deaths.length >= survivors.length
  })
  check(allHold(victim, 'dead')(await views(survivors)), 'not dead in every view')
  const [lastDeathMs, failoverMs] = [Math.max(...deaths.map(({ at }) => at)) - killedAt, second.at - killedAt]
  demo.screen.line(`all others declared ${victim.name} dead after ${lastDeathMs} ms`)
  demo.screen.line(`${waiter.name} got the lock after ${failoverMs} ms, with token ${second.token}`)
  return { victim: victim.name, lastDeathMs, failoverMs, holder: waiter.name }
}

/**
 * Waits until these members agree on a ring of just themselves. Prints and returns each one's percentage of the keys.
 *
 * @param {{ names: string[], screen: { line(text: string): void } }} demo
 * @param {string} label
 * @param {MemberProcess[]} members
 * @returns {Promise<Record<string, number>>}
 */
async function showRing(demo, label, members) {
  let counts = []
  await until('equal rings', 15_000, async () => {
    counts = await ask(members, 'countOwners', RING_KEYS)
    return counts.every(
      (each) => Object.keys(each).length === members.length && isDeepStrictEqual(each, counts[0]),
    )
  })
  const shares = Object.fromEntries(
    members.map(({ name }) => [name, Math.round((100 * counts[0][name]) / RING_KEYS)]),
  )
  const cells = demo.names.map((name) => (name in shares ? `${name} ${shares[name]}%` : '').padEnd(9))
  demo.screen.line(`${`ring shares, ${label}:`.padEnd(22)}${cells.join('')}`.trimEnd())
  return shares
}

async function partition(demo) {
  const seed = demo.members[0]
  demo.members.push(await startMember(demo.names[4], [seed.address]))
  await untilViews(demo.members, 'five members again', 15_000, allSee(5))
  demo.screen.line(`${demo.names[4]} restarted with the same name and rejoined`)
  const common = Array.from({ length: COMMON_KEYS }, (_, i) => [`common/${i}`, { i, value: VALUE }])
  await seed.call('set', common)
  const hasKeys = (all) => sameRoots(all) && all.every((view) => view.keys >= COMMON_KEYS)
  await untilViews(demo.members, 'common keys everywhere', 15_000, hasKeys)
  // Entries are only compared when they are 3 s old. After this pause the earlier ones are equal everywhere, and only what is written
  // during the cut has to be repaired.
  await sleep(4_000)

  const sides = [demo.members.slice(0, 2), demo.members.slice(2)]
  const ringBefore = await showRing(demo, 'before', demo.members)
  const cutAt = Date.now()
  const addresses = sides.map((side) => side.map((m) => m.address))
  await Promise.all(sides.map((side, i) => ask(side, 'cut', addresses[1 - i])))
  demo.screen.line(`cut: ${sides.map((side) => side.map((m) => m.name).join('+')).join(' | ')}`)
  for (const [i, [writer]] of sides.entries()) {
    const keys = Array.from({ length: SIDE_KEYS }, (_, k) => [`side${i}/${k}`, { side: i, value: VALUE }])
    await writer.call('set', keys)
  }
  await until('each side has declared the other dead', 40_000, async () => {
    const [left, right] = await Promise.all(sides.map(views))
    demo.screen.live(`views: ${left.map((v) => v.size).join(' ')} | ${right.map((v) => v.size).join(' ')}`)
    return allSee(2)(left) && allSee(3)(right)
  })
  const buriedMs = Date.now() - cutAt
  const [left, right] = await Promise.all(sides.map(views))
  check(sameRoots(left) && sameRoots(right) && left[0].root !== right[0].root, 'the sides did not diverge')
  demo.screen.line(
    `each side declared the other dead after ${buriedMs} ms and has ${SIDE_KEYS} keys the other lacks`,
  )
  const ringsDuring = [await showRing(demo, 'side 1', sides[0]), await showRing(demo, 'side 2', sides[1])]
  await sleep(4_000)

  await ask(demo.members, 'seen')
  const before = await ask(demo.members, 'metrics')
  const healAt = Date.now()
  await ask(demo.members, 'heal')
  const viewsMs = await untilViews(demo.members, 'views of five', 30_000, allSee(5))
  const hasAll = (all) => sameRoots(all) && all.every((view) => view.keys === left[0].keys + SIDE_KEYS)
  await untilViews(demo.members, 'equal roots', 30_000, hasAll)
  const rootsMs = Date.now() - healAt
  const after = await ask(demo.members, 'metrics')
  const seen = await ask(demo.members, 'seen')
  const travelled = seen.map((s) => [...new Set(s.changes.map((c) => c.key))])
  const expected = (index) => `side${index < 2 ? 1 : 0}/`
  const foreign = travelled.flatMap((keys, i) => keys.filter((key) => !key.startsWith(expected(i))))
  check(foreign.length === 0, `identical keys were transferred: ${foreign.slice(0, 3)}`)
  const keysTravelled = sum(travelled.map((keys) => keys.length))
  check(keysTravelled === SIDE_KEYS * 5, `${keysTravelled} keys arrived, expected ${SIDE_KEYS * 5}`)
  const sent = (m) => m.traffic.bytesSent + m.traffic.frameBytesSent
  const bytes = sum(after.map((m, i) => sent(m) - sent(before[i])))
  const fullCopyBytes = after[0].store.bytes * 5
  demo.screen.line(
    `healed automatically: member lists agree after ${viewsMs} ms, Merkle roots after ${rootsMs} ms`,
  )
  demo.screen.line(
    `${keysTravelled} keys arrived (${SIDE_KEYS} at each member), ${bytes} bytes in total; full copies would take ${fullCopyBytes} bytes`,
  )
  const ringAfter = await showRing(demo, 'after', demo.members)
  check(isDeepStrictEqual(ringAfter, ringBefore), 'the ring did not return to its earlier shares')
  return {
    ringBefore,
    ringsDuring,
    ringAfter,
    buriedMs,
    viewsMs,
    rootsMs,
    keysTravelled,
    keysPerMember: SIDE_KEYS,
    bytes,
    fullCopyBytes,
    rootsEqual: true,
  }
}

async function leave(demo) {
  const leaver = demo.members.pop()
  await ask(demo.members, 'seen')
  const start = Date.now()
  await leaver.call('leave')
  const leaveMs = Date.now() - start
  await leaver.end()
  await untilViews(demo.members, 'left in every view', 10_000, allHold(leaver, 'left'))
  const knownMs = Date.now() - start
  const seen = await ask(demo.members, 'seen')
  const died = seen.flatMap((s) => s.members.filter((e) => e.type === 'memberDied'))
  check(died.length === 0, 'a graceful leave was reported as a death')
  demo.screen.line(`${leaver.name} left in ${leaveMs} ms; the others show it as left, not dead`)
  return { member: leaver.name, leaveMs, knownMs, liveness: 'left' }
}

const STEPS = [
  ['join', '1. join: five members find each other from one seed', join],
  ['spread', '2. spread: keys written on three members are read on all five', spread],
  ['silence', '3. silence: phi rises while a member sends no heartbeats', silence],
  ['crash', '4. crash: the holder of a lock is killed', crash],
  ['partition', '5. partition: the network splits, both sides write, the partition heals', partition],
  ['leave', '6. leave: one member shuts down gracefully', leave],
]

export async function runDemo(screen) {
  const demo = { screen, names: ['ada', 'bob', 'cyd', 'dan', 'eve'], members: [] }
  let ok = true
  try {
    for (const [step, title, run] of STEPS) {
      screen.title(title)
      const start = Date.now()
      const result = await run(demo).then(
        (figures) => ({ step, ok: true, ms: Date.now() - start, ...figures }),
        (error) => ({ step, ok: false, ms: Date.now() - start, error: error.message }),
      )
      screen.step(result)
      ok &&= result.ok
      if (!ok) break
    }
  } finally {
    await Promise.allSettled(demo.members.map((m) => m.end()))
  }
  return ok
}
