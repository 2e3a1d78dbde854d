// `npm run bench -- presence`: people come and go on five servers, one is killed, one comes, and four are replaced. Prints what that costs.
// `--people 20000` makes a smaller run, `--json` prints an object, `--built` uses the library as it is built.

import { setTimeout as sleep } from 'node:timers/promises'
import { MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { Fleet } from '../fleet.mjs'
import { median, now, sum } from '../processes.mjs'
import { flag, integer, repeat, setUp } from '../runner.mjs'

const { options } = await setUp({ people: integer, json: flag })
const SERVERS = 5
const PEOPLE = options.people ?? 200_000
const EACH = PEOPLE / SERVERS
const rooms = Math.ceil(PEOPLE / 10)

const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url), '--expose-gc')
const fleet = new Fleet()
const servers = fleet.processes
let number = 0

async function start() {
  const seeds = servers.slice(0, 1).map(({ address }) => address)
  return fleet.add(await MemberProcess.start(`s${++number}`, seeds, { profile: undefined }, MEMBER))
}

const mean = (numbers) => sum(numbers) / numbers.length
async function known(count) {
  while ((await fleet.all('people', { rooms })).some((people) => people !== count)) await sleep(20)
}

const figures = {}
async function measure() {
  for (let i = 0; i < SERVERS; i++) await start()
  const empty = await fleet.all('heap')
  let began = performance.now()
  await fleet.each('open', (i) => ({ from: i * EACH, count: EACH, rooms, aSecond: 10_000 }))
  await known(PEOPLE)
  figures['time until all servers list all users, ms'] = performance.now() - began
  const full = await fleet.all('heap')
  figures['heap per server, MB'] = mean(full) / 1e6
  figures['heap per user, B'] = (mean(full) - mean(empty)) / PEOPLE

  let next = PEOPLE
  /** Opens and closes so many tabs a second at each server; gives the processor's share of each. */
  const change = (seconds, aSecond) => {
    const from = next
    next += SERVERS * seconds * aSecond
    return fleet.each('change', (i) => ({ from: from + i * seconds * aSecond, seconds, rooms, aSecond }))
  }
  // The timers of the loop that opens and closes tabs take a part of the processor of their own.
  const idle = await change(5, 1)
  // Until as many people go for good as come.
  const changing = change(8, 200)
  const delays = await repeat(30, async (i) => {
    const seen = servers[1].call('sees', { room: 'marks', id: `mark ${i}` })
    const at = await servers[0].call('add', { room: 'marks', id: `mark ${i}` })
    const delay = (await seen) - at
    // Not in step with the messages.
    await sleep(100 + 50 * Math.random())
    return delay
  })
  await changing
  const sent = await fleet.all('sent')
  const seconds = 20
  const cpu = await change(seconds, 200)
  const sentAfter = await fleet.all('sent')
  figures['CPU per server while 1,000 tabs open and 1,000 close each second, % of a core'] =
    mean(cpu) - mean(idle)
  figures['traffic per server under that load, B/s'] = mean(sentAfter.map((n, i) => n - sent[i])) / seconds
  figures['median latency until another server sees a new tab, ms'] = median(delays)
  figures['maximum latency of 30 new tabs, ms'] = Math.max(...delays)

  await servers[4].call('add', { room: 'marks', id: 'there' })
  await servers[0].call('sees', { room: 'marks', id: 'there' })
  const missed = servers[0].call('misses', { room: 'marks', id: 'there' })
  const killed = now()
  await servers.pop().kill()
  figures['time to remove the tabs of a killed server, ms'] = (await missed) - killed
  began = performance.now()
  await start()
  figures['time for a new server to start and receive all lists, ms'] = performance.now() - began
}

/** Servers are replaced in turn, by `leave` and by a kill. Their people come back within 3 s, half of them to another server. */
async function replace() {
  const count = Math.min(2_000, EACH)
  const places = { rooms: 1_000, aSecond: count / 2 / 2.5 }
  for (let i = 0; i < SERVERS; i++) {
    const server = await start()
    server.from = i * count
    await server.call('open', { ...places, from: server.from, count, aSecond: 10_000 })
  }
  const eye = servers.shift()
  while ((await eye.call('people', places)) !== SERVERS * count) await sleep(20)
  await eye.call('watch', places)
  for (let i = 0; i < SERVERS - 1; i++) {
    const old = servers.shift()
    const next = await start()
    if (i % 2 === 0) await old.call('leave')
    await old.kill()
    const half = { ...places, count: count / 2 }
    await Promise.all([
      next.call('open', { ...half, from: old.from }),
      eye.call('open', { ...half, from: old.from + count / 2 }),
    ])
  }
  await sleep(6_000)
  const { joined, left } = await eye.call('told')
  await eye.end()
  figures['users wrongly reported as left while four of five servers are replaced'] = left
  figures['users wrongly reported as joined during that replacement'] = joined
}

await measure()
await fleet.stop()
await replace()
await fleet.stop()
if (options.json) console.log(JSON.stringify(figures))
else {
  console.log(
    `${PEOPLE.toLocaleString('en')} users in ${rooms.toLocaleString('en')} rooms on ${SERVERS} servers`,
  )
  const text = (figure) => figure.toLocaleString('en', { maximumSignificantDigits: 3 })
  for (const [what, figure] of Object.entries(figures)) console.log(`${text(figure).padStart(10)}  ${what}`)
}
