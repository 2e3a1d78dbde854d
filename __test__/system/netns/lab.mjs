// Machines that are connected by one or more networks. Each machine is a network namespace, each network a bridge.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, writeFileSync } from 'node:fs'
import { MEMBER, MemberProcess, nodeCommand } from '../../support/member-process.mjs'
import { command, orphans, PREFIX, remove, sh } from './namespaces.mjs'

export const PORT = 7946
/** Where the name service answers, on the network `lan`. */
const NAMES = '10.9.0.253'
const commandOf = (script) => nodeCommand(new URL(script, import.meta.url))

/** How many labs this process has made. */
let labs = 0
/** The labs that are removed if this process ends early. */
const open = new Set()
process.on('exit', () => {
  for (const lab of open) lab.drop()
})

export class Lab {
  #number = ++labs
  /** The namespaces of the machines. They have the process id in their names, so that the next run can remove what a killed one has left. */
  #full = {}
  #names
  /** The members that run, by their names. */
  members = new Map()

  constructor() {
    for (const name of orphans()) remove(name)
    open.add(this)
  }

  #make(name) {
    const full = `${PREFIX}-${process.pid}-${this.#number}-${name}`
    sh(['ip', 'netns', 'add', full])
    this.#full[name] = full
    sh(['ip', '-n', full, 'link', 'set', 'lo', 'up'])
    return full
  }

  /** Adds machines. `machines` has for each its addresses with prefix on each network, such as `{ a: { lan: ['10.9.0.1/24'] } }`. */
  connect(machines, networks = new Set(Object.values(machines).flatMap((machine) => Object.keys(machine)))) {
    const hub = this.#make('hub')
    for (const network of networks) {
      sh(['ip', '-n', hub, 'link', 'add', network, 'type', 'bridge'])
      sh(['ip', '-n', hub, 'link', 'set', network, 'up'])
    }
    for (const [name, machine] of Object.entries(machines)) this.attach(name, machine)
  }

  /** Adds one machine to networks that `connect` has created. With `mac`, its interfaces get that hardware address. */
  attach(name, machine, mac) {
    const hub = this.#full.hub
    const full = this.#make(name)
    for (const [network, addresses] of Object.entries(machine)) {
      const port = `${name}-${network}`
      const ends = ['type', 'veth', 'peer', 'name', network, ...(mac ? ['address', mac] : []), 'netns', full]
      sh(['ip', '-n', hub, 'link', 'add', port, ...ends])
      sh(['ip', '-n', hub, 'link', 'set', port, 'master', network, 'up'])
      for (const address of addresses) this.ip(name, `addr add ${address} dev ${network} nodad`)
      this.ip(name, `link set ${network} up`)
    }
  }

  /** Runs the command `ip` on a machine. */
  ip(name, command) {
    const family = command.includes(':') ? ['-6'] : []
    const words = command.includes(':') ? command : command.replace(' nodad', '')
    sh(['ip', '-n', this.#full[name], ...family, ...words.split(' ')])
  }

  /** The words to put before a command line so that it runs on a machine. */
  launcher(name) {
    return ['ip', 'netns', 'exec', this.#full[name]]
  }

  /** Runs a program on a machine. */
  run(name, line, input) {
    sh([...this.launcher(name), ...line], input)
  }

  /** Changes the firewall of a machine by these commands of nftables. */
  nft(name, commands) {
    this.run(name, ['nft', '-f', '-'], `${commands}\n`)
  }

  /** Writes a file that programs on a machine find below /etc. */
  etc(name, file, text) {
    const folder = `/etc/netns/${this.#full[name]}`
    mkdirSync(folder, { recursive: true })
    writeFileSync(`${folder}/${file}`, text)
  }

  /** Sets what the name service knows; see dns.mjs. The first call starts it for all machines. */
  async names(map) {
    if (this.#names === undefined) {
      this.ip('hub', `addr add ${NAMES}/24 dev lan`)
      for (const name of Object.keys(this.#full))
        this.etc(name, 'resolv.conf', `nameserver ${NAMES}\noptions timeout:1 attempts:1\n`)
      const [program, ...words] = this.launcher('hub')
      const line = [...words, ...commandOf('./dns.mjs')]
      this.#names = spawn(program, line, { stdio: ['ignore', 2, 2, 'ipc'] })
      await once(this.#names, 'message')
    }
    this.#names.send(map)
    await once(this.#names, 'message')
  }

  /** Applies these rules to what comes to a machine, in place of earlier ones. Without rules everything passes again. */
  filter(name, ...rules) {
    const chain = ['type filter hook input priority 0', 'iifname lo accept', ...rules].join('; ')
    this.nft(name, `table inet lab\ndelete table inet lab\ntable inet lab { chain in { ${chain}; }; }`)
  }

  /** Drops what comes to a machine from these addresses, of `protocol` or of all. */
  cut(name, addresses, protocol = '') {
    this.filter(name, `ip saddr { ${addresses.join(', ')} } ${protocol} drop`)
  }

  /** Ends every cut, and what else `filter` has set. */
  heal() {
    for (const name of Object.keys(this.#full)) this.filter(name)
  }

  /** Starts a member that works as a service does; see agent.mjs. */
  serve(machine, seeds, options = {}) {
    return this.start(machine, seeds, options, commandOf('./agent.mjs'))
  }

  /** Starts a member on a machine, bound to all addresses unless `options` say otherwise. */
  async start(machine, seeds = [], options = {}, line = MEMBER) {
    const allOptions = { cluster: 'lab', bind: `0.0.0.0:${PORT}`, keys: ['none'], profile: 'lan', ...options }
    const name = options.name ?? machine
    const member = await MemberProcess.start(name, seeds, allOptions, [...this.launcher(machine), ...line])
    this.members.set(name, member)
    member.exited.then(() => this.members.delete(name))
    return member
  }

  async close() {
    const exits = [...this.members.values()].map((member) => member.exited)
    this.drop()
    await Promise.all(exits)
  }

  /** Removes everything without waiting, for exit handlers. */
  drop() {
    this.#names?.kill()
    for (const member of this.members.values()) member.child.kill('SIGKILL')
    for (const full of Object.values(this.#full)) remove(full)
    this.#full = {}
    open.delete(this)
  }
}

/** Why network namespaces cannot be made here; undefined if they can. */
export function obstacle() {
  if (process.platform !== 'linux') return `no network namespaces on ${process.platform}`
  if (process.getuid?.() !== 0) return 'not root'
  for (const [program, flag, debian] of [
    ['ip', '-V', 'iproute2'],
    ['nft', '-v', 'nftables'],
  ]) {
    if (command([program, flag]).error !== undefined)
      return `${program} is missing (Debian package ${debian})`
  }
  const lab = new Lab()
  try {
    lab.connect({ a: { lan: ['10.9.0.1/24'] } })
    lab.filter('a', 'ip saddr { 10.9.0.2 } reject', 'numgen random mod 100 < 50 drop')
    return undefined
  } catch (error) {
    return error.message
  } finally {
    lab.drop()
  }
}
