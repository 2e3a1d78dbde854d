// Tests what members do that start while they cannot see others: each is a service that writes defaults and leads a task (agent.mjs).
// Nobody may act for a cluster that it cannot see, and whatever can run must come up.
import { setTimeout as sleep } from 'node:timers/promises'
import { ask } from '../../support/member-process.mjs'
import { check, until as untilTrue } from '../../support/until.mjs'
import { PORT } from './lab.mjs'

const LOOK_MS = 100
/** Longer than any member needs that becomes ready alone, or may be put into service. */
const ALONE_MS = 14_000

const ip = (n) => `10.9.0.${n}`
const at = (host) => `${typeof host === 'number' ? ip(host) : host}:${PORT}`
/** A case with so many machines on one network. */
const on = (count, act) => (lab) => {
  const names = Array.from({ length: count }, (_, i) => [`m${i + 1}`, { lan: [`${ip(i + 1)}/24`] }])
  lab.connect(Object.fromEntries(names))
  return act(lab)
}

const statuses = (members) => ask(members, 'status')

/** Waits until `isDone` holds for the states of these members. */
function until(members, what, isDone, timeoutMs = 60_000) {
  const probe = async () => {
    const all = await statuses(members)
    return isDone(all) || JSON.stringify(all)
  }
  return untilTrue(what, timeoutMs, probe, LOOK_MS)
}

/** Waits until these members are one cluster, ready and in service, and exactly one of them leads. */
const works = (members) =>
  until(
    members,
    'one cluster with one leader',
    (all) =>
      all.every((one) => one.isReady && one.serves && one.size === members.length) &&
      all.filter((one) => one.leads).length === 1 &&
      new Set(all.map((one) => one.values.join())).size === 1,
  )

/** Checks for `ms` that none of these members is ready, leads or is in service, and that each one's health names a problem at the end. */
async function waits(members, ms, code, mayServe = false) {
  const end = performance.now() + ms
  let all
  do {
    all = await statuses(members)
    for (const one of all) {
      check(!one.isReady && !one.leads, `acts alone: ${JSON.stringify(one)}`)
      check(mayServe || !one.serves, `is in service alone: ${JSON.stringify(one)}`)
    }
    await sleep(LOOK_MS)
  } while (performance.now() < end)
  for (const one of all) {
    check(
      !one.healthy && one.problems.includes(code),
      `health() does not name ${code}: ${JSON.stringify(one)}`,
    )
  }
}

/** Checks that no two of these members led at the same time. */
async function ledInTurn(members) {
  const terms = (await statuses(members)).flatMap((one, i) => one.terms.map((term) => ({ ...term, i })))
  for (const a of terms)
    for (const b of terms)
      check(a.i >= b.i || a.to <= b.from || b.to <= a.from, `two led at once: ${JSON.stringify(terms)}`)
}

/** Waits until these members work, and checks that they have led in turn. */
async function workInTurn(members) {
  const workMs = await works(members)
  await ledInTurn(members)
  return { workMs }
}

/** Starts members on the machines with these numbers at once. */
const serve = (lab, numbers, seeds) => Promise.all(numbers.map((n) => lab.serve(`m${n}`, seeds)))

/** A cluster whose operator has written both values. */
async function cluster(lab, numbers, seeds) {
  const members = await serve(lab, numbers, seeds)
  await works(members)
  await members[0].call('write', 'real')
  await until(members, 'equal', (all) => all.every((one) => one.values.join() === 'real,real'))
  return members
}

/**
 * Checks that a member has what the operator wrote: both values, or the first `count`. A member that was alone may replace the second
 * one, which it writes without `setDefault`.
 */
async function hasReal(member, count = 2) {
  const values = (await member.call('status')).values.slice(0, count)
  check(
    values.every((value) => value === 'real'),
    `a default replaced the real value: ${values}`,
  )
}

/** Cuts two groups of machines off from each other. */
function cutApart(lab, left, right, protocol) {
  for (const n of left) lab.cut(`m${n}`, right.map(ip), protocol)
  for (const n of right) lab.cut(`m${n}`, left.map(ip), protocol)
}

const seeds = [at(1), at(2), at(3)]

/** Each situation is tried on machines of its own. */
export const starts = {
  'start: one of three seeds, the ports of the others refuse': on(3, async (lab) => {
    const one = await lab.serve('m1', seeds)
    await until([one], 'ready', ([it]) => it.isReady && it.serves)
    const two = [one, await lab.serve('m2', seeds)]
    await sleep(8_000)
    const isLed = (await statuses(two)).some(({ leads }) => leads)
    check(!isLed, 'leads, though the refusals may come from a firewall')
    return workInTurn([...two, await lab.serve('m3', seeds)])
  }),

  'start: one of three seeds, the others are silent': on(1, async (lab) => {
    const one = await lab.serve('m1', seeds)
    await until([one], 'ready', ([it]) => it.isReady && it.serves)
    await sleep(8_000)
    check(!(await one.call('status')).leads, 'leads, though a cluster may run at the other seeds')
  }),

  'start: the name service fails for 12 s': on(3, async (lab) => {
    await lab.names({ 'web.lab': [ip(1), ip(2)] })
    const old = await cluster(lab, [1, 2], [at('web.lab')])
    await lab.names(null)
    const fresh = await lab.serve('m3', [at('web.lab')])
    await waits([fresh], 12_000, 'seed-unresolved')
    await lab.names({ 'web.lab': [ip(1), ip(2)] })
    await workInTurn([...old, fresh])
    await hasReal(fresh)
  }),

  'start: the only seed restarts meanwhile': on(3, async (lab) => {
    const [seed, other] = await cluster(lab, [1, 2], [at(1)])
    await seed.kill()
    const fresh = await lab.serve('m3', [at(1)])
    await waits([fresh], ALONE_MS, 'seed-silent', true)
    // Both ports of the seed refuse, so the platform may go on with its deployment.
    await until([fresh], 'in service', ([it]) => it.serves && !it.isReady)
    const again = await lab.serve('m1', [at(1)])
    await works([other, fresh, again])
    await hasReal(again, 1)
  }),

  'start: all seeds are gone for good': on(4, async (lab) => {
    const old = await cluster(lab, [1, 2], [at(1)])
    const fresh = await serve(lab, [3, 4], [at(90), at(91)])
    await waits(fresh, ALONE_MS, 'seed-silent')
    await ledInTurn([...old, ...fresh])
  }),

  'start: one name for all, from nothing': on(3, async (lab) => {
    await lab.names({ 'web.lab': [ip(1), ip(2), ip(3)] })
    const members = await serve(lab, [1, 2, 3], [at('web.lab')])
    return workInTurn(members)
  }),

  'start: the name lists only who is in service': on(3, async (lab) => {
    // Kubernetes and Consul say that such a name does not exist while nobody is ready.
    await lab.names({})
    const members = await serve(lab, [1, 2, 3], [at('web.lab')])
    const listed = new Set()
    const began = performance.now()
    while (listed.size < 3 || (await statuses(members)).some((one) => !one.isReady)) {
      for (const [i, one] of (await statuses(members)).entries()) if (one.serves) listed.add(ip(i + 1))
      await lab.names(listed.size > 0 ? { 'web.lab': [...listed] } : {})
      check(performance.now() - began < 60_000, `listed after 60 s: ${[...listed]}`)
      await sleep(LOOK_MS)
    }
    await workInTurn(members)
    return { readyMs: Math.round(performance.now() - began) }
  }),

  'start: the name lists only who is in service, and programs wait for `ready()` before they answer': on(
    2,
    async (lab) => {
      await lab.names({})
      const members = await serve(lab, [1, 2], [at('web.lab')])
      const readyMs = await until(members, 'ready', (all) => all.every((one) => one.isReady), 45_000)
      check(!(await statuses(members)).some((one) => one.leads), 'leads before it has seen anybody')
      await lab.names({ 'web.lab': [ip(1), ip(2)] })
      await workInTurn(members)
      return { readyMs }
    },
  ),

  'start: no seeds, and only itself': on(2, async (lab) => {
    const members = await Promise.all([lab.serve('m1'), lab.serve('m2', [at(2)])])
    const leadsMs = await until(members, 'leading', (all) => all.every((one) => one.isReady && one.leads))
    return { leadsMs }
  }),

  'start: one of two restarts while UDP is cut': on(2, async (lab) => {
    const members = await cluster(lab, [1, 2], [at(1), at(2)])
    await until(members, 'both vote', (both) => both.every(({ voterCount }) => voterCount === 2))
    // The coordinator survives, because it is a quorum by itself. Without UDP, the other voter could continue only
    // if the new process listened within seconds of the cut (L15), which a busy machine does not ensure.
    const victim = (await statuses(members)).findIndex(({ isCoordinator }) => !isCoordinator)
    cutApart(lab, [1], [2], 'meta l4proto udp')
    await members[victim].kill()
    const again = await lab.serve(`m${victim + 1}`, [at(1), at(2)])
    await waits([again], ALONE_MS + 6_000, 'udp-closed')
    lab.heal()
    await workInTurn([members[1 - victim], again])
    await hasReal(again)
  }),

  'start: one of two restarts while everything is cut': on(2, async (lab) => {
    const [one, two] = await cluster(lab, [1, 2], [at(1), at(2)])
    cutApart(lab, [1], [2])
    await two.kill()
    const again = await lab.serve('m2', [at(1), at(2)])
    // It is a seed, and the other one may be gone for good, so it is ready. Locks and `setDefault` are safe all the same.
    await until([again], 'ready', ([it]) => it.isReady)
    await sleep(8_000)
    lab.heal()
    // Locks may need more: nobody has seen the former run end (L15 of the protocol).
    await until([one, again], 'equal', (both) =>
      both.every(({ size, values: [byDefault] }) => size === 2 && byDefault === 'real'),
    )
    await ledInTurn([one, again])
  }),

  'start: two new ones, cut off from three old ones': on(5, async (lab) => {
    await lab.names({ 'web.lab': [1, 2, 3].map(ip) })
    const old = await cluster(lab, [1, 2, 3], [at('web.lab')])
    cutApart(lab, [1, 2, 3], [4, 5])
    await lab.names({ 'web.lab': [1, 2, 3, 4, 5].map(ip) })
    const fresh = await serve(lab, [4, 5], [at('web.lab')])
    await until(fresh, 'ready', (both) => both.every((one) => one.isReady))
    await sleep(8_000)
    lab.heal()
    await workInTurn([...old, ...fresh])
    await hasReal(fresh[0], 1)
  }),

  'start: `bind` forgotten, another address family, a seed function that throws': async (lab) => {
    lab.connect({ m1: { lan: [`${ip(1)}/24`] }, m2: { lan: [`${ip(2)}/24`, 'fd00::2/64'] } })
    await lab.serve('m1')
    const options = { profile: 'lan', bind: '127.0.0.1:0' }
    const refused = await lab
      .serve('m2', [at(1)], { ...options, name: 'refused' })
      .then(() => 'started', String)
    check(/ERR_HEARSAY_BIND.*Set bind/.test(refused), `with only a remote seed: ${refused}`)
    const loopback = await lab.serve('m2', [at(1), at('127.0.0.1')], { ...options, name: 'loopback' })
    const family = await lab.serve('m2', [at('[fd00::2]')], {
      ...options,
      name: 'family',
      bind: '0.0.0.0:0',
    })
    const thrown = await lab.serve('m2', [], { ...options, name: 'thrown', throws: 'the registry is away' })
    await waits([loopback, family], ALONE_MS, 'seed-unresolved')
    await waits([thrown], LOOK_MS, 'seeds-failing')
  },

  'start: the only seed is a forwarded port in front of the member itself': on(2, async (lab) => {
    // The machine m2 forwards its port to m1, as a load balancer does, and m1 sees the address of the balancer.
    lab.run('m2', ['sysctl', '-qw', 'net.ipv4.ip_forward=1'])
    const both = 'meta l4proto { tcp, udp }'
    lab.nft(
      'm2',
      `table ip balancer {
        chain pre { type nat hook prerouting priority -100; ${both} th dport ${PORT} dnat to ${ip(1)}; }
        chain post { type nat hook postrouting priority 100; ${both} masquerade to :20000-30000; }
      }`,
    )
    const one = await lab.serve('m1', [at(2)])
    const leadsMs = await until([one], 'ready and leading', ([it]) => it.isReady && it.leads && it.healthy)
    return { leadsMs }
  }),
}
