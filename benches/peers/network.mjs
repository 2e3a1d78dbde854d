// A loopback network for one cluster, in a network namespace that this run creates and removes. There bytes are counted, packets are lost
// and the cluster is cut in halves in the same way for all libraries.
import { Lab } from '../../__test__/system/netns/lab.mjs'
import { command } from '../../__test__/system/netns/namespaces.mjs'

/** Group ids of the processes on the two sides of the cluster. By them the firewall knows who sends a packet. */
const SIDES = [4201, 4202]
const RULES = `
table inet peers {
  set first { type inet_service; }
  set second { type inet_service; }
  chain sender {
    type filter hook output priority mangle; policy accept;
    meta skgid ${SIDES[0]} meta mark set 1
    meta skgid ${SIDES[1]} meta mark set 2
  }
  chain loss { }
  chain arrival {
    type filter hook input priority 0; policy accept;
    meta mark 1 th dport @second drop
    meta mark 2 th dport @first drop
    jump loss
  }
}
`

export class Network extends Lab {
  constructor() {
    super()
    this.connect({ peers: {} })
    this.nft('peers', RULES)
  }

  /** How to run a program on this side: the words to put before its command line, and options for `spawn`. */
  on(side) {
    return { line: this.launcher('peers'), options: { gid: SIDES[side] } }
  }

  /** Bytes that were sent so far, IP headers included. Loopback counts no Ethernet headers. */
  bytes() {
    const { stdout } = command([...this.launcher('peers'), 'cat', '/proc/net/dev'])
    const [, fields] = /lo:\s*(.+)/.exec(stdout) ?? []
    return Number((fields ?? '').split(/\s+/, 1)[0])
  }

  /** Loses each packet with this probability. */
  loss(probability) {
    const share = Math.round(probability * 1_000)
    const rule = share > 0 ? `add rule inet peers loss numgen random mod 1000 < ${share} drop` : ''
    this.nft('peers', `flush chain inet peers loss\n${rule}`)
  }

  /** Drops all packets between two sides, given by the ports of their members. */
  split([first, second]) {
    const add = (side, ports) => `add element inet peers ${side} { ${ports.join(', ')} }`
    this.nft('peers', `${add('first', first)}\n${add('second', second)}`)
  }

  heal() {
    this.nft('peers', 'flush set inet peers first\nflush set inet peers second')
  }
}
