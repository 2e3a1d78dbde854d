// Runs the tools of the system that make network namespaces, and finds those that a killed run has left behind.
import { spawnSync } from 'node:child_process'
import { readdirSync, rmSync } from 'node:fs'

export const PREFIX = 'hearsay'
// The folders of the system come first, because npm adds a program `nft` to the path that is not nftables.
const PATH = `/usr/sbin:/sbin:/usr/local/sbin:${process.env.PATH ?? ''}`

export function command(line, input) {
  const [program, ...args] = line
  return spawnSync(program, args, { input, encoding: 'utf8', env: { ...process.env, PATH } })
}

export function sh(line, input) {
  const { error, status, stderr } = command(line, input)
  if (error !== undefined || status !== 0) {
    throw new Error(`${line.join(' ')}: ${error?.message ?? stderr.trim()}`)
  }
}

/** Names of namespaces whose creator does not run any more. */
export function orphans() {
  let names = []
  try {
    names = readdirSync('/run/netns')
  } catch {
    return []
  }
  return names.filter((name) => {
    const maker = new RegExp(`^${PREFIX}-(\\d+)-`).exec(name)?.[1]
    if (maker === undefined) return false
    try {
      process.kill(Number(maker), 0)
      return false
    } catch (error) {
      return error.code === 'ESRCH'
    }
  })
}

/** Removes a namespace, and with it interfaces and rules. */
export function remove(name) {
  command(['ip', 'netns', 'del', name])
  rmSync(`/etc/netns/${name}`, { recursive: true, force: true })
}
