// Tests members at both ends of a tunnel that carries packets of at most 1,280 bytes and loses ICMP: values of every size must arrive.
import { setTimeout as sleep } from 'node:timers/promises'
import { check, until } from '../../support/until.mjs'
import { PORT } from './lab.mjs'

/** All values must arrive within this time. Usually it takes less than a second, but a busy machine needs more. */
const ARRIVE_MS = 15_000
const SIZES = [...Array.from({ length: 26 }, (_, i) => 1_000 + 20 * i), 5_000, 100_000]

const MACHINES = {
  a: { left: ['10.8.1.2/24', 'fd08:1::2/64'] },
  r: { left: ['10.8.1.1/24', 'fd08:1::1/64'], right: ['10.8.2.1/24', 'fd08:2::1/64'] },
  b: { right: ['10.8.2.2/24', 'fd08:2::2/64'] },
}

function tunnel(lab) {
  lab.connect(MACHINES)
  lab.run('r', ['sysctl', '-qw', 'net.ipv4.ip_forward=1', 'net.ipv6.conf.all.forwarding=1'])
  for (const [name, side, n] of [
    ['a', 'left', 1],
    ['b', 'right', 2],
  ]) {
    lab.ip('r', `link set ${side} mtu 1280`)
    lab.ip(name, `route add default via 10.8.${n}.1`)
    lab.ip(name, `route add default via fd08:${n}::1`)
  }
  const lost = 'icmp type destination-unreachable drop; icmpv6 type packet-too-big drop;'
  lab.nft('r', `table inet tunnel { chain out { type filter hook output priority 0; ${lost} }; }`)
}

/** Lets both members write, and checks that each gets what the other wrote. */
async function exchange(lab, ips, options) {
  tunnel(lab)
  const at = (ip) => (ip.includes(':') ? `[${ip}]:${PORT}` : `${ip}:${PORT}`)
  const a = await lab.start('a', [], { bind: at(ips[0]), ...options })
  const b = await lab.start('b', [at(ips[0])], { bind: at(ips[1]), ...options })
  const keys = (from) => SIZES.map((bytes) => `${from}${bytes}`)
  for (const member of [a, b]) {
    const entries = SIZES.map((bytes) => [`${member.name}${bytes}`, 'x'.repeat(bytes)])
    await member.call('set', entries)
  }
  const missing = async (member, from) => {
    const values = await member.call('get', keys(from))
    return keys(from).filter((_, i) => values[i] === null)
  }
  const arrivedMs = await until('all values arrive', ARRIVE_MS, async () => {
    const lost = [...(await missing(a, 'b')), ...(await missing(b, 'a'))]
    return lost.length === 0 || `not ${lost.join(' ')}`
  })
  await sleep(5_000)
  for (const member of [a, b]) {
    const { members } = await member.call('view')
    const alive = members.filter((m) => m.liveness === 'alive').length
    check(alive === 2, `${member.name} holds ${alive} alive`)
  }
  return { values: 2 * SIZES.length, arrivedMs }
}

const four = ['10.8.1.2', '10.8.2.2']
const six = ['fd08:1::2', 'fd08:2::2']
const long = { limits: { datagramBytesMax: 1_400 } }

export const paths = {
  'a tunnel of 1280 bytes that loses ICMP': (lab) => exchange(lab, four, {}),
  'a tunnel of 1280 bytes, profile wan': (lab) => exchange(lab, four, { profile: 'wan' }),
  'a tunnel of 1280 bytes, IPv6': (lab) => exchange(lab, six, {}),
  'a tunnel of 1280 bytes, datagrams of up to 1400': (lab) => exchange(lab, four, long),
}
