// Tests which addresses members choose in common networks, when they are bound to all addresses and `advertise` is not set.
import { spawn } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { run, temporary } from '../../../scripts/build/tools.mjs'
import { check, until } from '../../support/until.mjs'
import { PORT } from './lab.mjs'

const LOOK_MS = 100
const CLI = fileURLToPath(new URL('../../../dist/cli.cjs', import.meta.url))

/** Checks that within `timeoutMs` every member knows exactly these members at these addresses as alive, and still does so 3 s later. */
async function settled(lab, addresses, timeoutMs = 30_000) {
  const expected = Object.entries(addresses)
    .map(([name, address]) => `${name}@${address}`)
    .sort()
    .join()
  const view = async (member) => {
    const { members, addresses } = await member.call('view')
    const alive = members.filter((m) => m.liveness === 'alive').length
    return `${addresses.sort().join()}${alive === members.length ? '' : ', not all alive'}`
  }
  const views = () => Promise.all([...lab.members.values()].map(view))
  const isWhole = async () => {
    const differs = (await views()).find((seen) => seen !== expected)
    return differs === undefined || `one has ${differs}`
  }
  const wholeMs = await until(`all views have ${expected}`, timeoutMs, isWhole, LOOK_MS)
  await sleep(3_000)
  await until(`all views still have ${expected}`, 0, isWhole)
  return { wholeMs, addresses: expected }
}

/** Checks that a key which one member writes reaches the others. */
async function spreads(lab, writer) {
  await writer.call('set', [['key', 'value']])
  for (const member of lab.members.values()) {
    const hasKey = async () => (await member.call('get', ['key']))[0] !== null
    await until(`${member.name} gets what ${writer.name} writes`, 15_000, hasKey, LOOK_MS)
  }
}

const two = { a: { lan: ['10.9.0.1/24'] }, b: { lan: ['10.9.0.2/24'] } }
const at = (ip, port = PORT) => `${ip}:${port}`
const onLoopback = { name: 'script', bind: '127.0.0.1:0' }
const both = { a: at('10.9.0.1'), b: at('10.9.0.2') }

/** Each case connects machines, starts members there and checks them. */
export const addresses = {
  'no gateway': async (lab) => {
    lab.connect(two)
    await lab.start('a')
    const b = await lab.start('b', [at('10.9.0.1')])
    const found = await settled(lab, both)
    await spreads(lab, b)
    return found
  },

  'the own name is 127.0.1.1, all have the same seeds': async (lab) => {
    lab.connect(two)
    lab.etc('a', 'hosts', '127.0.0.1 localhost\n127.0.1.1 host-a\n10.9.0.2 host-b\n')
    lab.etc('b', 'hosts', '127.0.0.1 localhost\n127.0.1.1 host-b\n10.9.0.1 host-a\n')
    const seeds = [at('host-a'), at('host-b')]
    await Promise.all([lab.start('a', seeds), lab.start('b', seeds)])
    return settled(lab, both)
  },

  'a script on loopback is rejected, and the lock command is not': async (lab) => {
    lab.connect(two)
    await lab.start('a')
    await lab.start('b', [at('10.9.0.1')])
    await settled(lab, both)
    for (const seed of ['127.0.0.1', '10.9.0.1']) {
      const outcome = await lab.start('a', [at(seed)], onLoopback).then(() => 'started', String)
      check(/ERR_HEARSAY_BIND.*Set bind/.test(outcome), `through ${seed}: ${outcome}`)
    }
    const lock = ['lock', '--cluster', 'lab', '--join', at('127.0.0.1'), '--wait', '60', 'job', '--', 'true']
    const { code, output } = await run([...lab.launcher('a'), process.execPath, CLI, ...lock], {
      quiet: true,
    })
    check(code === 0, `hearsay lock exited with ${code}: ${output}`)
    return {}
  },

  'an agent without --bind leaves loopback for a cluster of two machines': async (lab) => {
    lab.connect(two)
    const port = PORT + 10
    await lab.start('a', [], { bind: `0.0.0.0:${port}` })
    const b = await lab.start('b', [`10.9.0.1:${port}`])
    await settled(lab, { a: `10.9.0.1:${port}`, b: at('10.9.0.2') })
    const flags = ['--name', 'agent', '--cluster', 'lab', '--set', 'keys=none', '--join', `127.0.0.1:${port}`]
    const [program, ...words] = [...lab.launcher('a'), process.execPath, CLI, 'agent', ...flags]
    const agent = spawn(program, words, { stdio: ['ignore', 'ignore', 'inherit'] })
    try {
      const isReachable = async () => (await b.call('view')).addresses.includes(`agent@${at('10.9.0.1')}`)
      await until('b knows the agent at its network address', 60_000, isReachable, LOOK_MS)
    } finally {
      agent.kill('SIGKILL')
    }
    return {}
  },

  'a script on loopback leaves when a second machine joins, and its writes stay': async (lab) => {
    lab.connect(two)
    await lab.start('a')
    const script = await lab.start('a', [at('127.0.0.1')], onLoopback)
    await script.call('set', [['key', 'value']])
    const b = await lab.start('b', [at('10.9.0.1')])
    const isGone = async () => (await b.call('view')).size === 2
    const why = () => script.call('set', [['late', 1]]).then(() => '', String)
    await until('the script has stopped', 15_000, async () => /STOPPED.*Set bind/.test(await why()), LOOK_MS)
    await until('b has seen it go', 15_000, isGone, LOOK_MS)
    const { members } = await b.call('view')
    check(!members.some(({ liveness }) => liveness === 'dead'), 'the script was declared dead')
    await until('b has its write', 15_000, async () => (await b.call('get', ['key']))[0] === 'value', LOOK_MS)
    return {}
  },

  'another network has the default route': async (lab) => {
    lab.connect({
      a: { lan: ['10.9.0.1/24'], vpn: ['172.20.0.2/16'] },
      b: two.b,
      c: { lan: ['10.9.0.3/24'] },
    })
    lab.ip('a', 'route add default via 172.20.0.1')
    await lab.start('a')
    await lab.start('b', [at('10.9.0.1')])
    await lab.start('c', [at('10.9.0.2')])
    return settled(lab, { ...both, c: at('10.9.0.3') })
  },

  'a second process of the machine has localhost as its seed': async (lab) => {
    lab.connect(two)
    await lab.start('a')
    await lab.start('a', [at('localhost')], { name: 'a2', bind: '0.0.0.0:7947' })
    await lab.start('b', [at('10.9.0.1')])
    return settled(lab, { ...both, a2: at('10.9.0.1', 7947) })
  },

  'the default route goes, then the address': async (lab) => {
    lab.connect({ a: { lan: ['10.9.0.1/24'], other: ['172.20.0.2/16'] }, b: two.b })
    lab.ip('a', 'route add default via 10.9.0.99')
    await lab.start('b')
    await lab.start('a', [at('10.9.0.2')])
    await settled(lab, both)
    lab.ip('a', 'route del default')
    lab.ip('a', 'route add default via 172.20.0.1')
    await sleep(12_000)
    await settled(lab, both, 0)
    lab.ip('a', 'addr del 10.9.0.1/24 dev lan')
    lab.ip('a', 'addr add 10.9.0.7/24 dev lan')
    return settled(lab, { ...both, a: at('10.9.0.7') })
  },

  'an interface goes down that keeps its address': async (lab) => {
    lab.connect({ a: { lan: ['10.9.0.1/24'], other: ['172.20.0.2/16'] } })
    lab.ip('a', 'route add default via 10.9.0.99')
    await lab.start('a')
    await settled(lab, { a: at('10.9.0.1') })
    lab.ip('a', 'link set lan down')
    return settled(lab, { a: at('172.20.0.2') })
  },

  'one seed name with both families, members of one and of both': async (lab) => {
    lab.connect({
      a: { lan: ['10.9.0.1/24', 'fd00::1/64'] },
      b: { lan: ['10.9.0.2/24', 'fd00::2/64'] },
      c: { lan: ['10.9.0.3/24'] },
    })
    for (const name of ['a', 'b', 'c'])
      lab.etc(name, 'hosts', '127.0.0.1 localhost\nfd00::1 seed\n10.9.0.1 seed\n')
    await lab.start('a', [], { bind: `[::]:${PORT}` })
    await lab.start('b', [at('seed')], { bind: `[::]:${PORT}` })
    await lab.start('c', [at('seed')])
    return settled(lab, { ...both, c: at('10.9.0.3') })
  },

  'only IPv6': async (lab) => {
    lab.connect({ a: { lan: ['fd00::1/64'] }, b: { lan: ['fd00::2/64'] } })
    await lab.start('a', [], { bind: `[::]:${PORT}` })
    await lab.start('b', [at('[fd00::1]')], { bind: `[::]:${PORT}` })
    return settled(lab, { a: at('[fd00::1]'), b: at('[fd00::2]') })
  },

  'an interface and a network as advertise': async (lab) => {
    lab.connect({
      a: { lan: ['10.9.0.1/24'], other: ['172.20.0.2/16'] },
      b: { lan: ['10.9.0.2/24'], other: ['172.20.0.3/16'] },
    })
    await lab.start('a', [], { advertise: 'lan' })
    await lab.start('b', [at('172.20.0.2')], { advertise: '10.0.0.0/8' })
    return settled(lab, both)
  },

  'a port of the router is passed on to a member behind it': async (lab) => {
    lab.connect({
      a: { inner: ['192.168.5.2/24'] },
      r: { inner: ['192.168.5.1/24'], lan: ['10.9.0.1/24'] },
      b: two.b,
      c: { lan: ['10.9.0.3/24'] },
    })
    lab.ip('a', 'route add default via 192.168.5.1')
    lab.run('r', ['sysctl', '-qw', 'net.ipv4.ip_forward=1'])
    const toMember = `iifname lan meta l4proto { tcp, udp } th dport ${PORT} dnat ip to 192.168.5.2`
    lab.nft(
      'r',
      `table inet nat {
        chain pre { type nat hook prerouting priority -100; ${toMember}; }
        chain post { type nat hook postrouting priority 100; oifname lan masquerade; }
      }`,
    )
    await lab.start('a')
    await lab.start('b', [at('10.9.0.1')])
    await lab.start('c', [at('10.9.0.2')])
    const found = await settled(lab, { ...both, c: at('10.9.0.3') })
    await spreads(lab, lab.members.get('a'))
    return found
  },

  'one member on two networks that do not see each other': async (lab) => {
    lab.connect({
      a: { east: ['10.1.0.1/24'], west: ['10.2.0.1/24'] },
      b: { east: ['10.1.0.2/24'] },
      c: { west: ['10.2.0.2/24'] },
    })
    const a = await lab.start('a')
    await lab.start('b', [at('10.1.0.1')])
    const c = await lab.start('c', [at('10.2.0.1')])
    const { address } = await a.call('view')
    check(['10.1.0.1', '10.2.0.1'].map((ip) => at(ip)).includes(address), `a says it is at ${address}`)
    const found = await settled(lab, { a: address, b: at('10.1.0.2'), c: at('10.2.0.2') }, 45_000)
    await spreads(lab, c)
    return found
  },

  'a name server that hangs, and a member with storage': async (lab) => {
    lab.connect(two)
    lab.etc('a', 'resolv.conf', 'nameserver 10.9.0.99\n')
    lab.etc('a', 'nsswitch.conf', 'hosts: files dns\n')
    const names = Array.from({ length: 40 }, (_, i) => at(`seed-${i}.invalid`))
    const began = performance.now()
    await lab.start('a', names, { storage: { path: temporary('names') } })
    const startedMs = Math.round(performance.now() - began)
    // The system's resolver needs ten seconds for each name.
    check(startedMs < 10_000, `started after ${startedMs} ms`)
    return { startedMs }
  },
}
