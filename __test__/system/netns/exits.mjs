// Tests that a running member keeps its lock when the network makes it look as if it had exited. Options are the defaults.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { temporary } from '../../../scripts/build/tools.mjs'
import { ask, MemberProcess, nodeCommand } from '../../support/member-process.mjs'
import { check } from '../../support/until.mjs'
import { PORT } from './lab.mjs'

const LOCKER = nodeCommand(new URL('../trials/lock-holder.mjs', import.meta.url))
/** Time in which the keeper makes all members voters. */
const SETTLE_MS = 3_000

const ip = (n) => `10.9.0.${n}`
const ON_NETWORK = { bind: `0.0.0.0:${PORT}`, keys: ['none'] }
const seeds = (count) => Array.from({ length: count }, (_, i) => `${ip(i + 1)}:${PORT}`)

/** Starts a process on each of four machines, and a member in the first three. The third holds the lock `key`, which the first has granted. */
async function threeAndASpare(lab) {
  const machines = [1, 2, 3, 4].map((n) => `m${n}`)
  lab.connect(Object.fromEntries(machines.map((name, i) => [name, { lan: [`${ip(i + 1)}/24`] }])))
  const all = machines.map((name) => new MemberProcess(name, [...lab.launcher(name), ...LOCKER]))
  for (const member of all) lab.members.set(member.name, member)
  await ask(all, 'loaded')
  const three = all.slice(0, 3)
  await ask(three, 'start', { ...ON_NETWORK, seeds: seeds(3) })
  await ask(three, 'ready', 3)
  await all[0].call('hold', 'first')
  await sleep(SETTLE_MS)
  check('token' in (await all[2].call('hold', 'key')), 'no lock before the fault')
  return all
}

/** Starts a server with storage, and on another machine a worker without, at a random port. The server then leaves, and the worker holds `key`. */
async function workerWithoutServer(lab) {
  lab.connect({ m1: { lan: [`${ip(1)}/24`] }, m2: { lan: [`${ip(2)}/24`] } })
  const start = async (machine, options) => {
    const name = `${machine}-${lab.members.size}`
    const member = new MemberProcess(name, [...lab.launcher(machine), ...LOCKER])
    lab.members.set(name, member)
    const { address } = await member.call('start', { seeds: seeds(1), ...options })
    return Object.assign(member, { port: address.split(':')[1] })
  }
  const storage = { path: temporary('server') }
  const startServer = () => start('m1', { ...ON_NETWORK, storage })
  const startWorker = () => start('m2', { ...ON_NETWORK, bind: '0.0.0.0:0' })
  const [server, worker] = [await startServer(), await startWorker()]
  await ask([server, worker], 'ready', 2)
  check('token' in (await worker.call('hold', 'key')), 'no lock before the stop')
  await sleep(SETTLE_MS)
  await server.call('leave')
  return { worker, startServer, startWorker }
}

export const exits = {
  async 'exit: the address of a running holder goes to a new member'(lab) {
    const [keeper, waiter, holder, spare] = await threeAndASpare(lab)
    const granted = waiter.call('hold', 'key')
    lab.ip('hub', 'link set m3-lan down')
    lab.ip('m4', 'addr flush dev lan')
    lab.ip('m4', `addr add ${ip(3)}/24 dev lan`)
    for (const { name } of [keeper, waiter]) lab.ip(name, 'neigh flush all')
    await spare.call('start', { ...ON_NETWORK, seeds: seeds(3) })
    check('token' in (await granted), 'the lock did not fail over')
    check(!(await holder.call('holds', 'key')), 'the lock has two holders')
  },

  async 'exit: all seeds restart together, at new addresses behind their name'(lab) {
    const machines = [1, 2, 3, 4, 5, 6, 7].map((n) => `m${n}`)
    lab.connect(Object.fromEntries(machines.map((name, i) => [name, { lan: [`${ip(i + 1)}/24`] }])))
    await lab.names({ 'seeds.test': [1, 2, 3].map(ip) })
    const all = machines.map((name) => new MemberProcess(name, [...lab.launcher(name), ...LOCKER]))
    for (const member of all) lab.members.set(member.name, member)
    await ask(all, 'loaded')
    const [old, holder, fresh] = [all.slice(0, 3), all[3], all.slice(4)]
    const options = { ...ON_NETWORK, seeds: [`seeds.test:${PORT}`] }
    await ask([...old, holder], 'start', options)
    await ask([...old, holder], 'ready', 4)
    check('token' in (await holder.call('hold', 'key')), 'no lock before the deployment')
    await sleep(SETTLE_MS)
    for (const seed of old) await seed.call('leave')
    // Without the faster lookups, the survivor has just resolved the name, and does so again only after 10 s.
    await sleep(6_000)
    await lab.names({ 'seeds.test': [5, 6, 7].map(ip) })
    await ask(fresh, 'start', options)
    const { code } = await fresh[0].call('hold', 'key', 5_000)
    check(code !== undefined, 'a restarted seed got a lock that is held')
    check(await holder.call('holds', 'key'), 'the holder lost its lock')
  },

  async 'exit: most voters are killed while their hosts limit ICMP errors'(lab) {
    const [first, second, survivor] = await threeAndASpare(lab)
    // A few datagrams a second to a closed port use up the errors that Linux sends by default.
    const noise = `const socket = require('node:dgram').createSocket('udp4')
      const send = () => ['${ip(1)}', '${ip(2)}'].forEach((to) => socket.send('', ${PORT + 1}, to))
      for (let i = 0; i < 10; i++) send()
      setInterval(send, 130)
      console.log()`
    const [program, ...args] = [...lab.launcher('m3'), process.execPath, '-e', noise]
    const sender = spawn(program, args, { timeout: 60_000 })
    try {
      await once(sender.stdout, 'data')
      await Promise.all([first.kill(), second.kill()])
      check('token' in (await survivor.call('hold', 'first', 30_000)), 'the exits were not witnessed')
    } finally {
      sender.kill()
    }
  },

  async 'exit: a host with most voters reboots, and its ICMP errors are lost'(lab) {
    lab.connect({ m2: { lan: [`${ip(2)}/24`] } })
    const start = async (machine, name) => {
      const member = new MemberProcess(name, [...lab.launcher(machine), ...LOCKER])
      lab.members.set(name, member)
      await member.call('start', { ...ON_NETWORK, seeds: seeds(1), deploymentSize: 2 })
      return member
    }
    // The second worker gets a random port, so no later process takes over its address.
    const boot = async (machine) => {
      lab.attach(machine, { lan: [`${ip(1)}/24`] }, '02:00:00:00:00:01')
      return [await start(machine, `${machine}-1`), await start(machine, `${machine}-2`)]
    }
    const workers = await boot('before')
    const survivor = await start('m2', 'survivor')
    await ask([...workers, survivor], 'ready', 3)
    check('token' in (await workers[0].call('hold', 'key')), 'no lock before the fault')
    await sleep(SETTLE_MS)
    lab.ip('hub', 'link set before-lan down')
    await Promise.all(workers.map((worker) => worker.kill()))
    // Linux sends about one error a second, and the survivor's other datagrams to the old worker can use them all up.
    lab.filter('m2', 'icmp type destination-unreachable drop')
    await boot('after')
    check('token' in (await survivor.call('hold', 'key', 90_000)), 'locks did not resume')
  },

  async 'exit: a worker without storage stops last, and returns at another port'(lab) {
    const { worker, startServer, startWorker } = await workerWithoutServer(lab)
    await worker.call('leave')
    const server = await startServer()
    await startWorker()
    check('token' in (await server.call('hold', 'key', 30_000)), 'locks did not resume')
  },

  async 'exit: a worker without storage runs behind a firewall, beside a new worker'(lab) {
    const { worker, startServer, startWorker } = await workerWithoutServer(lab)
    const rejects = (match) => [
      `meta l4proto tcp ${match} reject with tcp reset`,
      `meta l4proto udp ${match} reject`,
    ]
    lab.filter('m1', ...rejects(`th sport ${worker.port}`))
    lab.filter('m2', ...rejects(`th dport ${worker.port}`))
    const members = [await startServer(), await startWorker()]
    for (const { code } of await ask(members, 'hold', 'key', 14_000))
      check(code !== undefined, 'a restarted member got a lock that is held')
    check(await worker.call('holds', 'key'), 'the worker lost its lock')
    lab.heal()
    check('token' in (await members[0].call('hold', 'other')), 'no lock after the firewalls have opened')
  },

  async 'exit: firewalls reject a newcomer'(lab) {
    const [, , holder, newcomer] = await threeAndASpare(lab)
    const from = `ip saddr ${ip(4)}`
    for (const n of [1, 2, 3]) {
      lab.run(`m${n}`, ['sysctl', '-qw', 'net.ipv4.icmp_ratelimit=0'])
      lab.filter(`m${n}`, `${from} ip protocol tcp reject with tcp reset`, `${from} reject`)
    }
    await newcomer.call('start', { ...ON_NETWORK, seeds: seeds(4) })
    const { code } = await newcomer.call('hold', 'key', 14_000)
    check(code !== undefined, 'the newcomer got a lock that is held')
    lab.heal()
    check('token' in (await newcomer.call('hold', 'other')), 'no lock after the firewalls have opened')
    check(await holder.call('holds', 'key'), 'the holder lost its lock')
  },
}
