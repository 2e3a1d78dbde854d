// The DNS server of a run, which knows the seeds. It must run in the sandbox, whose resolver it replaces.
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdirSync, readlinkSync, writeFileSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'

export const DNS_ADDRESS = '10.8.0.253'
export const SEEDS_NAME = 'seeds.internal'
const SERVER = fileURLToPath(new URL('../netns/dns.mjs', import.meta.url))
const RESOLV_CONF = '/etc/resolv.conf'

function replaceResolver(): void {
  // With systemd, the file is a link into /run, which is empty in the sandbox.
  const file = existsSync(RESOLV_CONF) ? '/run/resolv.conf' : resolve('/etc', readlinkSync(RESOLV_CONF))
  if (!file.startsWith('/run/')) throw new Error(`${RESOLV_CONF} is a broken link to ${file}`)
  mkdirSync(dirname(file), { recursive: true })
  writeFileSync(file, `nameserver ${DNS_ADDRESS}\noptions timeout:1 attempts:1\n`)
  execFileSync('mount', ['--bind', file, RESOLV_CONF])
}

export class DnsServer {
  readonly #child: ChildProcess
  /** Resolves when the server is listening, and has applied all earlier changes. */
  #applied: Promise<unknown>
  #seeds: string[] = []
  #isDown = false

  /** `launcher` runs a command in the network namespace that has `DNS_ADDRESS`. */
  constructor([program = '', ...words]: string[]) {
    replaceResolver()
    this.#child = spawn(program, [...words, process.execPath, SERVER], { stdio: ['ignore', 2, 2, 'ipc'] })
    this.#applied = once(this.#child, 'message')
  }

  /** Sets the IP addresses of `SEEDS_NAME`. */
  publish(seeds: string[]): Promise<unknown> {
    this.#seeds = seeds
    return this.#apply()
  }

  setDown(isDown: boolean): Promise<unknown> {
    this.#isDown = isDown
    return this.#apply()
  }

  #apply(): Promise<unknown> {
    this.#applied = this.#applied.then(() => {
      // The server drops all queries after `null`, which the types of `send` do not allow.
      this.#child.send(this.#isDown ? (null as never) : { [SEEDS_NAME]: this.#seeds })
      return once(this.#child, 'message')
    })
    return this.#applied
  }
}
